FROM scratch
COPY bin /bin
EXPOSE 8000
ENTRYPOINT ["/bin/server", "-data", "/data"]
