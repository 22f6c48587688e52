# Runs three nodes of the service on one machine. The older docker-compose command also works.
#
#     docker compose up --build -d
#     curl -X PUT -d '{"value": 1}' http://127.0.0.1:8002/x
#     curl http://127.0.0.1:8003/x
#     docker compose down --volumes
#
# To test the containers while they are running:
#
#     splitbrain run own-kv --load own_service.py --system own-service --on docker --compose own_service
#
# Environment variables:
#     OWN_SERVICE_IMAGE   the name of the image to build
#     BASE_IMAGE          the image to build on, which must contain python3
#     OWN_SERVICE_FLAGS   extra flags for the server; --stale enables a stale-read bug
x-node: &node
  image: "${OWN_SERVICE_IMAGE:-own-service}"
  build:
    context: .
    args:
      BASE_IMAGE: "${BASE_IMAGE:-python:3.11-slim}"

services:
  n1:
    <<: *node
    command: --name n1 --peers n2=n2:8000,n3=n3:8000 --primary n1 ${OWN_SERVICE_FLAGS:-}
    ports: ["127.0.0.1:8001:8000"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    command: --name n2 --peers n1=n1:8000,n3=n3:8000 --primary n1 ${OWN_SERVICE_FLAGS:-}
    ports: ["127.0.0.1:8002:8000"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    command: --name n3 --peers n1=n1:8000,n2=n2:8000 --primary n1 ${OWN_SERVICE_FLAGS:-}
    ports: ["127.0.0.1:8003:8000"]
    volumes: ["n3:/data"]

volumes:
  n1:
  n2:
  n3:
