# A shop whose worker can charge an order twice. This finds out how:
#
#     splitbrain sweep --compose compose.yaml --act 'curl -fsX PUT {web}/orders/1' --check './check.sh {bank}'
#
# With IDEMPOTENT=1 in the environment, the worker sends an idempotency key, and the sweep passes.
services:
  web:
    build: .
    command: web
    ports: ["127.0.0.1:8080:80"]
    depends_on:
      queue: {condition: service_healthy}
  worker:
    build: .
    command: worker
    environment:
      IDEMPOTENT: "${IDEMPOTENT:-}"
    restart: always
    depends_on: [queue, bank]
  bank:
    build: .
    command: bank
    expose: [80]
  queue:
    image: redis:7
    command: redis-server --protected-mode no --appendonly yes --dir /data
    expose: [6379]
    volumes: ["queue:/data"]
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 5s

volumes:
  queue:
