module quorumkv

go 1.19
