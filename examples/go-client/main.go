// This program uses TiKV's Go client with a minitikv cluster started by `splitbrain up`.
//
//	go run . -mode txn 127.0.0.1:23793 127.0.0.1:23794 127.0.0.1:23795
//	go run . -mode raw 127.0.0.1:23793
package main

import (
	"context"
	"flag"
	"fmt"
	"log"

	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/tikv"
)

func main() {
	mode := flag.String("mode", "txn", "txn or raw; must match the mode of the cluster")
	flag.Parse()
	pdAddresses := flag.Args()
	if len(pdAddresses) == 0 {
		log.Fatal("missing arguments: pass the PD addresses that splitbrain up printed")
	}
	var err error
	switch *mode {
	case "raw":
		err = raw(context.Background(), pdAddresses)
	case "txn":
		err = transactions(context.Background(), pdAddresses)
	default:
		log.Fatalf("unknown mode %q: expected txn or raw", *mode)
	}
	if err != nil {
		log.Fatal(err)
	}
}

// raw writes a key, reads it and deletes it.
func raw(ctx context.Context, pdAddresses []string) error {
	client, err := rawkv.NewClient(ctx, pdAddresses, config.DefaultConfig().Security)
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer client.Close()

	key := []byte("greeting")
	if err := client.Put(ctx, key, []byte("hello")); err != nil {
		return fmt.Errorf("put: %w", err)
	}
	value, err := client.Get(ctx, key)
	if err != nil {
		return fmt.Errorf("get: %w", err)
	}
	fmt.Printf("cluster %d: %s = %s\n", client.ClusterID(), key, value)
	return client.Delete(ctx, key)
}

// open creates a transactional store. It avoids txnkv.NewClient, which reads the safe point from the
// etcd server embedded in PD. minitikv has no etcd, so open uses a mock safe point store instead.
func open(ctx context.Context, pdAddresses []string) (*tikv.KVStore, error) {
	pdClient, err := tikv.NewPDClient(pdAddresses)
	if err != nil {
		return nil, err
	}
	codecClient := tikv.NewCodecPDClient(tikv.ModeTxn, pdClient)
	rpcClient := tikv.NewRPCClient(tikv.WithCodec(codecClient.GetCodec()))
	name := fmt.Sprintf("minitikv-%d", codecClient.GetClusterID(ctx))
	return tikv.NewKVStore(name, codecClient, tikv.NewMockSafePointKV(), rpcClient)
}

// transactions writes two keys in one transaction and reads them in another.
func transactions(ctx context.Context, pdAddresses []string) error {
	store, err := open(ctx, pdAddresses)
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer store.Close()

	writeTxn, err := store.Begin()
	if err != nil {
		return fmt.Errorf("begin: %w", err)
	}
	for key, value := range map[string]string{"left": "1", "right": "2"} {
		if err := writeTxn.Set([]byte(key), []byte(value)); err != nil {
			return fmt.Errorf("set %s: %w", key, err)
		}
	}
	if err := writeTxn.Commit(ctx); err != nil {
		return fmt.Errorf("commit: %w", err)
	}

	readTxn, err := store.Begin()
	if err != nil {
		return fmt.Errorf("begin: %w", err)
	}
	for _, key := range []string{"left", "right"} {
		value, err := readTxn.Get(ctx, []byte(key))
		if err != nil {
			return fmt.Errorf("get %s: %w", key, err)
		}
		fmt.Printf("%s = %s as of %d\n", key, value, readTxn.StartTS())
	}
	return readTxn.Rollback()
}
