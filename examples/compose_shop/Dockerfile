FROM golang:1 AS build
COPY main.go .
RUN CGO_ENABLED=0 go build -o /shop main.go

FROM scratch
COPY --from=build /shop /shop
ENTRYPOINT ["/shop"]
