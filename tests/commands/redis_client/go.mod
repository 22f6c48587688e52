module redis-client

go 1.19
