// The application of the cases in ../run, in Go. ../driver.py is the same in Python.
//
// Usage: driver ROLE. The addresses are in NODES, and the files are in the current directory.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"time"

	"eraft"
)

const rounds = 12

var ctx = context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect(options ...eraft.Option) *eraft.Client {
	return must(eraft.New(os.Getenv("NODES"), options...))
}

func note(file, text string) {
	out := must(os.OpenFile(file, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o666))
	defer out.Close()
	must(out.WriteString(text + "\n"))
}

func only[T any](_ T, err error) error { return err }

func untilDone(call func() error) {
	for {
		time.Sleep(50 * time.Millisecond)
		var unknown *eraft.UnknownError
		var rejection *eraft.Error
		switch err := call(); {
		case err == nil:
			return
		case errors.As(err, &unknown):
			log.Print(err)
			call = func() error { return only(unknown.Retry(ctx)) }
		case !errors.As(err, &rejection) || !rejection.Temporary:
			log.Fatal(err)
		}
	}
}

func increment(old []byte) ([]byte, error) {
	count, err := strconv.Atoi(string(old))
	return []byte(strconv.Itoa(count + 1)), err
}

func write() {
	// Without retries inside the client, each failed attempt reaches the application.
	db := connect(eraft.WithRetryTime(rand.N[time.Duration](2)*time.Minute), eraft.WithHistory("history.jsonl"))
	for range rounds {
		token := fmt.Appendf(nil, "%08x;", rand.Uint32())
		both := eraft.Txn{Then: []eraft.Op{eraft.Append("app/left", token), eraft.Append("app/right", token)}}
		untilDone(func() error { return db.Append(ctx, "app/log", token) })
		untilDone(func() error { return only(db.Update(ctx, "app/count", increment)) })
		untilDone(func() error { return only(db.Transact(ctx, both)) })
		untilDone(func() error { return only(db.Get(ctx, "app/log")) })
		note("acknowledged.txt", string(token))
	}
}

func read() {
	db := connect(eraft.WithHistory("history.jsonl"))
	for _, key := range []string{"app/log", "app/count", "app/left", "app/right"} {
		note("final.txt", key+"="+string(must(db.Get(ctx, key))))
	}
}

func watch() {
	db := connect()
	go func() {
		for values, err := range db.Mirror(ctx, "app/") {
			line := ""
			for key, value := range must(values, err) {
				line += key + "=" + string(value) + " "
			}
			note("mirror.txt", line)
		}
	}()
	for batch, err := range db.Watch(ctx, "app/", "") {
		lines := ""
		for _, event := range must(batch, err).Events {
			lines += event.Key + "=" + string(event.Value) + "\n"
		}
		note("events.txt", lines)
	}
}

func hold() {
	db := connect()
	report := func(token uint64, what string) {
		line := fmt.Appendf(nil, "%d %s %f\n", token, what, float64(time.Now().UnixMicro())/1e6)
		go untilDone(func() error { return db.Append(ctx, "holders", line) })
	}
	for {
		lock := must(db.Lock(ctx, "leader", nil, 10*time.Second))
		report(lock.Token, "acquired")
		note("held.txt", "")
		<-lock.Context().Done()
		report(lock.Token, "lost")
		lock.Release()
	}
}

func main() {
	map[string]func(){"write": write, "read": read, "watch": watch, "hold": hold}[os.Args[1]]()
}
