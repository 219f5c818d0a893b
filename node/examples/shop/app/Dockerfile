FROM python:3.11-slim AS base
WORKDIR /app
COPY requirements.txt .
RUN pip install --no-cache-dir -r requirements.txt
COPY . .
USER nobody

FROM base AS worker
CMD ["python", "-u", "shop.py", "worker"]

FROM base AS web
EXPOSE 8000
CMD ["python", "-u", "shop.py", "web"]
