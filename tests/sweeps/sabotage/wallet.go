// The program of wallet.py in Go, without SQLite.
package main

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"
)

const opening, debit, credit = "open\n", "debit\n", "credit\n"

var flaw, noise, isBuggy = os.Args[1], os.Args[2], os.Args[3] == "buggy"
var data, port, sink = os.Args[4], os.Args[5], os.Args[6]
var journal *bufio.Writer

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func openForAppends(name string) *os.File {
	return must(os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600))
}

func replaceFile(name, text string, deletesFirst bool) {
	file := must(os.CreateTemp(".", name+"-*.tmp"))
	file.WriteString(text)
	file.Sync()
	file.Close()
	if deletesFirst {
		os.Remove(name)
	}
	os.Rename(file.Name(), name)
}

func writeEntries(w io.Writer) {
	if flaw == "status" {
		io.Copy(w, must(http.Get(sink)).Body)
		return
	}
	for _, name := range []string{"wallet", "other", "entries.log"} {
		text, _ := os.ReadFile(name)
		w.Write(text)
	}
	if journal.Buffered() > 0 {
		io.WriteString(w, debit+credit)
	}
}

func transfer() {
	whole := opening + debit + credit
	switch {
	case flaw == "status":
		if must(http.Post(sink, "", nil)).StatusCode >= 300 && !isBuggy {
			panic("the transfer was rejected")
		}
	case flaw == "buffered" && isBuggy:
		journal.WriteString(debit + credit)
	case flaw == "two-appends" || flaw == "buffered":
		journal.WriteString(debit)
		if isBuggy {
			journal.Flush()
		}
		journal.WriteString(credit)
		journal.Flush()
	case !isBuggy:
		replaceFile("wallet", whole, false)
	case flaw == "in-place":
		os.WriteFile("wallet", []byte(whole), 0o600)
	case flaw == "deletes-first":
		replaceFile("wallet", whole, true)
	case flaw == "two-files":
		replaceFile("wallet", opening+debit, false)
		replaceFile("other", credit, false)
	default:
		go replaceFile("wallet", whole, false)
	}
}

func makeNoise() {
	for ; noise != "none"; time.Sleep(400 * time.Millisecond) {
		if noise == "log" {
			log := openForAppends("server.log")
			fmt.Fprintln(log, time.Now(), "level=info msg=running")
			log.Close()
		} else {
			os.WriteFile("heartbeat", []byte(fmt.Sprint(time.Now().UnixNano())), 0o600)
		}
	}
}

func main() {
	os.Chdir(data)
	if _, err := os.Stat("entries.log"); err != nil {
		replaceFile("wallet", opening, false)
	}
	journal = bufio.NewWriter(openForAppends("entries.log"))
	go makeNoise()
	http.HandleFunc("/", func(w http.ResponseWriter, request *http.Request) {
		if request.Method == http.MethodPost {
			transfer()
		} else {
			writeEntries(w)
		}
	})
	panic(http.ListenAndServe("127.0.0.1:"+port, nil))
}
