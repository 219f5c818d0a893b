"""The `VOLUME`s of public images. The list is model-written and not checked against a registry."""

from fnmatch import fnmatch

POSTGRES = "/var/lib/postgresql/data"
BENCH = "/home/frappe/frappe-bench"

# The first pattern that matches applies. Paths are separated by spaces.
VOLUMES = {
    "postgres:18*": "/var/lib/postgresql",
    "postgres:latest": "/var/lib/postgresql",
    "postgres:alpine": "/var/lib/postgresql",
    "postgres:*": POSTGRES,
    "atsea_db:*": POSTGRES,
    "zulip-postgresql:*": POSTGRES,
    "confluentinc/cp-kafka:*": "/var/lib/kafka/data /etc/kafka/secrets",
    "confluentinc/cp-kafka-connect:*": "/var/lib/kafka/data /etc/kafka/secrets"
    " /etc/kafka-connect/jars /etc/kafka-connect/secrets",
    "confluentinc/cp-schema-registry:*": "/etc/schema-registry/secrets",
    "confluentinc/cp-zookeeper:*": "/var/lib/zookeeper/data /var/lib/zookeeper/log"
    " /etc/zookeeper/secrets",
    "eclipse-mosquitto:*": "/mosquitto/data /mosquitto/log",
    "ekuiper:*": "/kuiper/etc /kuiper/data /kuiper/plugins /kuiper/log",
    "erpnext:*": f"{BENCH}/sites {BENCH}/sites/assets {BENCH}/logs",
    "ghost:*": "/var/lib/ghost/content",
    "gitea:*": "/data",
    "graylog:*": "/usr/share/graylog/data",
    "graylog-datanode:*": "/var/lib/graylog-datanode",
    "jaegertracing/all-in-one:*": "/tmp",
    "jitsi/*": "/config",
    "linuxserver/plex:*": "/config",
    "mariadb:*": "/var/lib/mysql",
    "mattermost-*-edition:*": "/mattermost/data /mattermost/logs /mattermost/config"
    " /mattermost/plugins /mattermost/client/plugins",
    "minecraft-server:*": "/data",
    "mongo:*": "/data/db /data/configdb",
    "mysql:*": "/var/lib/mysql",
    "nextcloud:*": "/var/www/html",
    "openbao:*": "/openbao/logs /openbao/file",
    "pgadmin4:*": "/var/lib/pgadmin",
    "portainer-ce:*": "/data",
    "prometheus:*": "/prometheus",
    "rabbitmq:*": "/var/lib/rabbitmq",
    "redis:*": "/data",
    "redismod:*": "/data",
    "valkey:*": "/data",
    "wordpress:*": "/var/www/html",
    "zulip-server:*": "/data",
}


def declared_volumes(image: str) -> list[str]:
    matches = (paths for name, paths in VOLUMES.items() if fnmatch(f"/{image}", f"*/{name}"))
    return next(matches, "").split()
