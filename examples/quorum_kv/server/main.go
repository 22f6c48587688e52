// A replicated key-value store without a leader. Any node handles a request by contacting a majority.
// It has one bug, which docs/getting-started/any-language.md finds and fixes.
//
//	GET /kv/KEY    200 with the value, or 404 if the key is absent
//	PUT /kv/KEY    200 once a majority has stored the body
//
// Both return 503 if no majority responds. A PUT may then still take effect.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// An entry is one version of a key. Version 0 means that the key is absent.
type entry struct {
	Key, Value string
	Version    int
}

func (e entry) newerThan(other entry) bool {
	return e.Version > other.Version || e.Version == other.Version && e.Value > other.Value
}

var (
	members []string
	peers   = http.Client{Timeout: 300 * time.Millisecond, Transport: &http.Transport{MaxIdleConnsPerHost: 64}}
	mutex   sync.Mutex
	entries = map[string]entry{}
	journal *os.File
)

func read(key string) (entry, error) {
	newest, err := majority(entry{Key: key})
	return newest, err
}

func write(key, value string) error {
	newest, err := majority(entry{Key: key})
	if err == nil {
		_, err = majority(entry{key, value, newest.Version + 1})
	}
	return err
}

// majority offers an entry to all nodes, and returns the newest entry of the first majority to reply.
func majority(offer entry) (entry, error) {
	body, _ := json.Marshal(offer)
	replies := make(chan *entry, len(members))
	for _, member := range members {
		go func(member string) { replies <- send(member, body) }(member)
	}
	newest, count := offer, 0
	for range members {
		if reply := <-replies; reply != nil {
			if reply.newerThan(newest) {
				newest = *reply
			}
			if count++; count > len(members)/2 {
				return newest, nil
			}
		}
	}
	return entry{}, errors.New("no majority")
}

func send(member string, body []byte) *entry {
	response, err := peers.Post("http://"+member+"/offer", "application/json", bytes.NewReader(body))
	if err != nil {
		return nil
	}
	defer response.Body.Close()
	var reply entry
	if json.NewDecoder(response.Body).Decode(&reply) != nil {
		return nil
	}
	return &reply
}

// handleOffer stores an entry if it is newer than this node's, and replies with the node's entry.
func handleOffer(w http.ResponseWriter, r *http.Request) {
	var offer entry
	if err := json.NewDecoder(r.Body).Decode(&offer); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	mutex.Lock()
	defer mutex.Unlock()
	if offer.newerThan(entries[offer.Key]) {
		line, _ := json.Marshal(offer)
		// The leading newline ends any line that a crash left incomplete.
		if _, err := fmt.Fprintf(journal, "\n%s", line); err != nil || journal.Sync() != nil {
			log.Fatal("cannot write the journal")
		}
		entries[offer.Key] = offer
	}
	json.NewEncoder(w).Encode(entries[offer.Key])
}

func handleClient(w http.ResponseWriter, r *http.Request) {
	key := strings.TrimPrefix(r.URL.Path, "/kv/")
	if r.Method == http.MethodPut {
		if value, err := io.ReadAll(r.Body); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		} else if err := write(key, string(value)); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	} else if newest, err := read(key); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	} else if newest.Version == 0 {
		http.NotFound(w, r)
	} else {
		io.WriteString(w, newest.Value)
	}
}

func openJournal(path string) (err error) {
	if journal, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o644); err != nil {
		return err
	}
	content, err := io.ReadAll(journal)
	for _, line := range bytes.Split(content, []byte("\n")) {
		var stored entry
		if json.Unmarshal(line, &stored) == nil {
			entries[stored.Key] = stored
		}
	}
	return err
}

func main() {
	listen := flag.String("listen", ":8000", "this node's address")
	all := flag.String("members", "", "the comma-separated addresses of all nodes")
	data := flag.String("data", ".", "the data directory")
	flag.Parse()
	members = strings.Split(*all, ",")
	if err := openJournal(filepath.Join(*data, "journal")); err != nil {
		log.Fatal(err)
	}
	http.HandleFunc("/offer", handleOffer)
	http.HandleFunc("/kv/", handleClient)
	log.Printf("listening on %s with %d keys", *listen, len(entries))
	log.Fatal(http.ListenAndServe(*listen, nil))
}
