// A Maelstrom broadcast node. It stores every message and gossips it to its neighbors.
//
//	go build -o broadcast broadcast.go
//	splitbrain run broadcast --system maelstrom --option program=./broadcast --nemesis partition
//
// The network drops messages during a partition, so a node resends each message until the neighbor
// acknowledges it. The -once flag disables resending. Dropped messages then never arrive, and the run
// reports a missing element.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"time"
)

type message struct {
	Src  string `json:"src"`
	Dest string `json:"dest"`
	Body body   `json:"body"`
}

type body struct {
	Type      string              `json:"type"`
	MsgID     int                 `json:"msg_id,omitempty"`
	InReplyTo int                 `json:"in_reply_to,omitempty"`
	NodeID    string              `json:"node_id,omitempty"`
	Topology  map[string][]string `json:"topology,omitempty"`
	Message   int                 `json:"message,omitempty"`
	Messages  *[]int              `json:"messages,omitempty"`
}

type node struct {
	id      string
	known   map[int]bool
	order   []int                   // all known messages, oldest first
	pending map[string]map[int]bool // unacknowledged messages, by neighbor
	output  *json.Encoder
}

func main() {
	once := flag.Bool("once", false, "never resend a message")
	flag.Parse()
	n := node{
		known:   map[int]bool{},
		order:   []int{},
		pending: map[string]map[int]bool{},
		output:  json.NewEncoder(os.Stdout),
	}
	input := make(chan message)
	go read(input)
	for tick := time.Tick(200 * time.Millisecond); ; {
		select {
		case m, open := <-input:
			if !open {
				return
			}
			n.handle(m)
		case <-tick:
			if !*once {
				n.resend()
			}
		}
	}
}

func read(input chan<- message) {
	for decoder := json.NewDecoder(os.Stdin); ; {
		var m message
		if err := decoder.Decode(&m); err != nil {
			fmt.Fprintln(os.Stderr, "end of input:", err) // stdout is reserved for messages
			close(input)
			return
		}
		input <- m
	}
}

func (n *node) handle(m message) {
	switch m.Body.Type {
	case "init":
		n.id = m.Body.NodeID
		n.reply(m, body{Type: "init_ok"})
	case "topology":
		for _, neighbor := range m.Body.Topology[n.id] {
			n.pending[neighbor] = map[int]bool{}
		}
		n.reply(m, body{Type: "topology_ok"})
	case "broadcast":
		n.learn(m.Src, []int{m.Body.Message})
		n.reply(m, body{Type: "broadcast_ok"})
	case "read":
		n.reply(m, body{Type: "read_ok", Messages: &n.order})
	case "gossip":
		n.learn(m.Src, *m.Body.Messages)
		n.send(m.Src, body{Type: "gossip_ok", Messages: m.Body.Messages})
	case "gossip_ok":
		for _, value := range *m.Body.Messages {
			delete(n.pending[m.Src], value)
		}
	}
}

// learn stores the new messages, and forwards them to all neighbors except the sender.
func (n *node) learn(from string, messages []int) {
	fresh := []int{}
	for _, value := range messages {
		if !n.known[value] {
			n.known[value] = true
			fresh = append(fresh, value)
		}
	}
	n.order = append(n.order, fresh...)
	for neighbor, pending := range n.pending {
		if neighbor == from || len(fresh) == 0 {
			continue
		}
		for _, value := range fresh {
			pending[value] = true
		}
		n.send(neighbor, body{Type: "gossip", Messages: &fresh})
	}
}

// resend sends each neighbor the messages that it has not acknowledged.
func (n *node) resend() {
	for neighbor, pending := range n.pending {
		messages := []int{}
		for value := range pending {
			messages = append(messages, value)
		}
		if len(messages) > 0 {
			n.send(neighbor, body{Type: "gossip", Messages: &messages})
		}
	}
}

func (n *node) reply(to message, b body) {
	b.InReplyTo = to.Body.MsgID
	n.send(to.Src, b)
}

func (n *node) send(dest string, b body) {
	if err := n.output.Encode(message{Src: n.id, Dest: dest, Body: b}); err != nil {
		os.Exit(1)
	}
}
