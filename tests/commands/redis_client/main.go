// A splitbrain client program for Redis that uses only the standard library. Each process is one
// session with one connection. It reads requests as JSON lines from stdin, and writes replies to stdout.
//
//	go build -o redis-client .
//	splitbrain run register --endpoints 127.0.0.1:6379 --client-program ./redis-client
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
)

type message struct {
	Src  string `json:"src"`
	Dest string `json:"dest"`
	Body body   `json:"body"`
}

type body map[string]any

// Error codes of the client program protocol.
const (
	notSupported = 10
	unavailable  = 11 // the operation certainly had no effect
	crash        = 13 // the outcome is unknown
	keyAbsent    = 20
	casMismatch  = 22
)

func failure(code int, text string) body {
	return body{"type": "error", "code": code, "text": text}
}

// Redis runs a script atomically, so no other client can write between the comparison and the SET.
// An expected value of null means that the key must not exist.
const cas = `local current = redis.call('GET', KEYS[1])
if not current and ARGV[1] ~= 'null' then return 'absent' end
if current and current ~= ARGV[1] then return current end
redis.call('SET', KEYS[1], ARGV[2])
return 'done'`

type session struct {
	conn net.Conn
	in   *bufio.Reader
}

func (s *session) handle(request body) body {
	key, _ := request["key"].(string)
	switch request["type"] {
	case "init":
		conn, err := net.Dial("tcp", request["address"].(string))
		if err != nil {
			return failure(unavailable, err.Error())
		}
		s.conn, s.in = conn, bufio.NewReader(conn)
		if password := os.Getenv("REDISCLI_AUTH"); password != "" {
			if _, errorReply := s.call("AUTH", password); errorReply != nil {
				return errorReply
			}
		}
		return body{"type": "init_ok"}
	case "read":
		current, errorReply := s.call("GET", key)
		if errorReply != nil {
			return errorReply
		}
		if current == nil {
			return failure(keyAbsent, "")
		}
		return body{"type": "read_ok", "value": json.RawMessage(*current)}
	case "write":
		if _, errorReply := s.call("SET", key, toJSON(request["value"])); errorReply != nil {
			return errorReply
		}
		return body{"type": "write_ok"}
	case "cas":
		current, errorReply := s.call("EVAL", cas, "1", key, toJSON(request["from"]), toJSON(request["to"]))
		switch {
		case errorReply != nil:
			return errorReply
		case *current == "absent":
			return failure(keyAbsent, "")
		case *current != "done":
			reply := failure(casMismatch, "")
			reply["value"] = json.RawMessage(*current) // the checker also verifies this value
			return reply
		}
		return body{"type": "cas_ok"}
	case "delete":
		if _, errorReply := s.call("DEL", key); errorReply != nil {
			return errorReply
		}
		return body{"type": "delete_ok"}
	}
	return failure(notSupported, "not supported")
}

// call sends one command.  An error reply means that it failed. Without a reply, the outcome is unknown.
func (s *session) call(args ...string) (*string, body) {
	command := fmt.Sprintf("*%d\r\n", len(args))
	for _, arg := range args {
		command += fmt.Sprintf("$%d\r\n%s\r\n", len(arg), arg)
	}
	if _, err := io.WriteString(s.conn, command); err != nil {
		return nil, failure(crash, err.Error())
	}
	reply, err := s.readReply()
	var rejected redisError
	if errors.As(err, &rejected) {
		return nil, failure(unavailable, err.Error())
	}
	if err != nil {
		return nil, failure(crash, err.Error())
	}
	return reply, nil
}

type redisError string

func (r redisError) Error() string { return string(r) }

func (s *session) readReply() (*string, error) {
	line, err := s.in.ReadString('\n')
	if err != nil {
		return nil, err
	}
	kind, rest := line[0], line[1:len(line)-2]
	switch kind {
	case '+', ':':
		return &rest, nil
	case '-':
		return nil, redisError(rest)
	case '$':
		size, err := strconv.Atoi(rest)
		if err != nil || size < 0 {
			return nil, err // no such key
		}
		value := make([]byte, size+2)
		if _, err := io.ReadFull(s.in, value); err != nil {
			return nil, err
		}
		result := string(value[:size])
		return &result, nil
	}
	return nil, fmt.Errorf("unexpected reply %q", line)
}

func toJSON(value any) string {
	encoded, _ := json.Marshal(value)
	return string(encoded)
}

func main() {
	var s session
	lines, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	lines.UseNumber() // keep the text of numbers, because Redis compares strings
	for {
		var request message
		if err := lines.Decode(&request); err != nil {
			return // the test is over
		}
		reply := s.handle(request.Body)
		reply["in_reply_to"] = request.Body["msg_id"]
		out.Encode(message{Src: request.Dest, Dest: request.Src, Body: reply})
	}
}
