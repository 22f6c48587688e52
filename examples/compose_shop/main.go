// A shop in three roles: web queues orders in Redis, worker charges them, and bank is a mock.
package main

import (
	"bufio"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path"
	"strings"
	"sync"
	"time"
)

func main() {
	switch os.Args[1] {
	case "web":
		log.Fatal(http.ListenAndServe(":80", http.HandlerFunc(acceptOrder)))
	case "bank":
		log.Fatal(http.ListenAndServe(":80", &bank{keys: map[string]bool{}}))
	case "worker":
		for {
			if err := chargeNextOrder(); err != nil {
				log.Print(err)
				time.Sleep(200 * time.Millisecond)
			}
		}
	}
}

func acceptOrder(w http.ResponseWriter, r *http.Request) {
	if _, err := redis("RPUSH", "orders", path.Base(r.URL.Path)); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

// An order stays in the queue until it has been charged, so a crash cannot lose it.
func chargeNextOrder() error {
	order, err := redis("BLMOVE", "orders", "orders", "LEFT", "LEFT", "0")
	if err != nil {
		return err
	}
	request, _ := http.NewRequest("POST", "http://bank/charges", nil)
	if os.Getenv("IDEMPOTENT") != "" {
		request.Header.Set("Idempotency-Key", order)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("bank: %s", response.Status)
	}
	log.Print("charged order ", order)
	_, err = redis("LREM", "orders", "1", order)
	return err
}

// redis sends one command, and returns a reply that is a number or a single line.
func redis(words ...string) (string, error) {
	connection, err := net.Dial("tcp", "queue:6379")
	if err != nil {
		return "", err
	}
	defer connection.Close()
	command := fmt.Sprintf("*%d\r\n", len(words))
	for _, word := range words {
		command += fmt.Sprintf("$%d\r\n%s\r\n", len(word), word)
	}
	if _, err := fmt.Fprint(connection, command); err != nil {
		return "", err
	}
	reader := bufio.NewReader(connection)
	line, err := reader.ReadString('\n')
	if strings.HasPrefix(line, "-") {
		return "", fmt.Errorf("redis: %s", line)
	}
	if strings.HasPrefix(line, "$") {
		line, err = reader.ReadString('\n')
	}
	return strings.TrimSpace(line), err
}

type bank struct {
	sync.Mutex
	keys    map[string]bool
	charges int
}

func (b *bank) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.Lock()
	defer b.Unlock()
	if key := r.Header.Get("Idempotency-Key"); r.Method == "POST" && !b.keys[key] {
		b.keys[key] = key != ""
		b.charges++
	}
	fmt.Fprint(w, b.charges)
}
