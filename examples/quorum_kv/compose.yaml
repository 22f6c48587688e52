# Build the programs first: CGO_ENABLED=0 go build -o bin/ ./...
x-node: &node
  build: .
  command: -members kv1:8000,kv2:8000,kv3:8000

services:
  kv1: { <<: *node, volumes: ["kv1:/data"] }
  kv2: { <<: *node, volumes: ["kv2:/data"] }
  kv3: { <<: *node, volumes: ["kv3:/data"] }

volumes: { kv1: {}, kv2: {}, kv3: {} }
