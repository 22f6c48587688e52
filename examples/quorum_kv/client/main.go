// A splitbrain client program. It reads one request per line, calls the server, and prints the reply.
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
)

type request struct {
	Type, Address, Key string
	Value              json.RawMessage // any JSON, which a read must return unchanged
	ID                 int             `json:"msg_id"`
}

type reply map[string]any

const (
	noEffect       = 11
	unknownOutcome = 13
	keyAbsent      = 20
)

var server string

func handle(r request) reply {
	switch r.Type {
	case "init":
		server = r.Address
		return reply{"type": "init_ok"}
	case "read":
		status, value, err := call("GET", r.Key, nil)
		if status == http.StatusNotFound {
			return failure(keyAbsent, err)
		} else if err != nil {
			return failure(noEffect, err)
		}
		return reply{"type": "read_ok", "value": json.RawMessage(value)}
	case "write":
		if _, _, err := call("PUT", r.Key, r.Value); err != nil {
			return failure(unknownOutcome, err)
		}
		return reply{"type": "write_ok"}
	}
	panic("undeclared operation " + r.Type)
}

func failure(code int, err error) reply {
	return reply{"type": "error", "code": code, "text": err.Error()}
}

// call needs no timeout, because splitbrain replaces a client that takes too long.
func call(method, key string, body []byte) (int, []byte, error) {
	request, _ := http.NewRequest(method, "http://"+server+"/kv/"+url.PathEscape(key), bytes.NewReader(body))
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, content)
	}
	return response.StatusCode, content, err
}

func main() {
	fmt.Println(`{"operations": ["read", "write"]}`)
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var message struct {
			Src, Dest string
			Body      request
		}
		if in.Decode(&message) != nil {
			return // the input has ended
		}
		body := handle(message.Body)
		body["in_reply_to"] = message.Body.ID
		out.Encode(map[string]any{"src": message.Dest, "dest": message.Src, "body": body})
	}
}
