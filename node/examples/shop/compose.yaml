# A shop with five services. The application queues orders in Redis, and the worker stores them in
# PostgreSQL. Nothing here is specific to Starling.
#
#   starling compose up -d
#   curl -d item=tea localhost:8080/orders
#   curl localhost:8080/orders
#   starling compose down        # keeps the orders; -v deletes them

name: shop

x-python: &python
  restart: unless-stopped
  environment:
    CURRENCY: ${CURRENCY:-EUR}
  networks: [back]
  secrets: [db_password]
  depends_on:
    db:
      condition: service_healthy
    redis:
      condition: service_healthy

x-check: &check
  interval: 2s
  timeout: 5s
  retries: 5
  start_period: 60s

services:
  proxy:
    image: nginx:stable
    restart: unless-stopped
    ports:
      - ${SHOP_PORT:-8080}:80
    networks: [front]
    volumes:
      - ./proxy/default.conf:/etc/nginx/conf.d/default.conf:ro
    depends_on:
      app:
        condition: service_healthy

  app:
    <<: *python
    build:
      context: app
      target: web
    networks: [front, back]
    deploy:
      replicas: 2
    healthcheck:
      <<: *check
      test: [CMD, bash, -c, "</dev/tcp/127.0.0.1/8000"]

  worker:
    <<: *python
    build:
      context: app
      target: worker

  redis:
    image: redis:7
    restart: unless-stopped
    networks: [back]
    healthcheck:
      <<: *check
      test: [CMD, redis-cli, ping]

  db:
    image: postgres:15
    restart: unless-stopped
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    networks: [back]
    secrets: [db_password]
    volumes:
      - orders:/var/lib/postgresql/data
      - ./db:/docker-entrypoint-initdb.d:ro
    healthcheck:
      <<: *check
      test: pg_isready -h 127.0.0.1 -U postgres

networks:
  front:
  back:
    internal: true

volumes:
  orders:

secrets:
  db_password:
    file: db_password.txt
