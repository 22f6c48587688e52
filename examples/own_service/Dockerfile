# Any image with python3 works as the base: docker compose build --build-arg BASE_IMAGE=...
ARG BASE_IMAGE=python:3.11-slim
FROM ${BASE_IMAGE}
COPY server.py /server.py
VOLUME /data
EXPOSE 8000
ENTRYPOINT ["python3", "/server.py", "--listen", "0.0.0.0:8000", "--data", "/data"]
