package eraft_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"eraft"
)

// proxy returns a server that gives each request to handle, whose argument send forwards it to the node.
func proxy(handle func(w http.ResponseWriter, r *http.Request, send func())) *httptest.Server {
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: node})
	return httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		handle(w, r, func() { forward.ServeHTTP(w, r) })
	}))
}

func started(server *httptest.Server) string {
	server.Start()
	return server.Listener.Addr().String()
}

func reject(w http.ResponseWriter, status int, code string) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	fmt.Fprintf(w, `{"code":%q}`, code)
}

// The suspension affects all clients, so this test runs alone.
func TestSuspensionRepeatsNoWriteAndEndsLeases(t *testing.T) {
	needNodes(t)
	key, count := "go/"+t.Name(), new(atomic.Int64)
	var unknown *eraft.UnknownError
	appendAcross := func(suspension time.Duration) error {
		count.Store(0)
		return must(eraft.New(started(proxy(func(_ http.ResponseWriter, _ *http.Request, send func()) {
			if send(); count.Add(1) == 1 {
				eraft.Suspend(suspension)
				panic(http.ErrAbortHandler)
			}
		})))).Append(ctx, key, []byte("x"))
	}
	equal(t, []any{appendAcross(5 * time.Minute), count.Load()}, []any{nil, int64(2)})
	lock := must(must(eraft.New(node)).Lock(ctx, key+"/lock", nil, 10*time.Minute))
	lost := lock.Context().Done()
	equal(t, errors.As(appendAcross(11*time.Minute), &unknown), true)
	equal(t, []any{unknown.CanRetry(), count.Load()}, []any{false, int64(1)})
	<-lost
	equal(t, context.Cause(lock.Context()), eraft.ErrLost)

	// The suspension begins during the handshake.
	var suspends atomic.Bool
	secure := proxy(func(_ http.ResponseWriter, _ *http.Request, send func()) { count.Add(1); send() })
	secure.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		if suspends.Load() {
			eraft.Suspend(11 * time.Minute)
		}
		return nil, nil
	}}
	secure.StartTLS()
	db := must(eraft.New(secure.Listener.Addr().String(), eraft.WithTLS(secure.Client().Transport.(*http.Transport).TLSClientConfig)))
	equal(t, string(must(db.Get(ctx, key))), "xx")
	db.Close()
	count.Store(0)
	suspends.Store(true)
	equal(t, []any{errors.As(db.Append(ctx, key, []byte("x")), &unknown), count.Load()}, []any{true, int64(0)})
}

func TestNewConnectionsUseReplacedTLSFiles(t *testing.T) {
	_, key := setUp(t)
	home := t.TempDir() + "/"
	install := func(from, to string) {
		equal(t, os.WriteFile(home+to, must(os.ReadFile(os.Getenv("CERTS")+"/"+from)), 0o600), nil)
	}
	for _, name := range []string{"ca.crt", "app.crt", "app.key"} {
		install("other/"+name, name)
	}
	db := must(eraft.New(os.Getenv("TLS_NODE"), eraft.WithTLSFiles(home+"ca.crt", home+"app.crt", home+"app.key")))
	install("ca.crt", "ca.crt")
	hasCode(t, db.Put(ctx, key, nil), "tls_failed")
	install("app.crt", "app.crt")
	install("app.key", "app.key")
	equal(t, db.Put(ctx, key, nil), nil)
	install("other/app.key", "app.key")
	db.Close()
	equal(t, db.Put(ctx, key, nil), nil)
	equal(t, os.Remove(home+"ca.crt"), nil)
	db.Close()
	equal(t, db.Put(ctx, key, nil), nil)
}

func TestCallsAndRenewalsLeaveAPoolOfDeadConnections(t *testing.T) {
	_, key := setUp(t)
	withPool := func() (*relay, *eraft.Client) {
		relay := newRelay()
		db, burst, flag := must(eraft.New(relay.address, eraft.WithRetryTime(10*time.Second))), new(sync.WaitGroup), key+relay.address
		for range 32 {
			burst.Add(1)
			go func() { defer burst.Done(); must(db.Wait(ctx, flag, nil)) }()
		}
		time.Sleep(time.Second)
		equal(t, must(eraft.New(node)).Put(ctx, flag, nil), nil)
		burst.Wait()
		return relay, db
	}
	relay, db := withPool()
	lock := must(db.Lock(ctx, key, nil, 5*time.Second))
	defer lock.Release()
	relay.generation.Add(1)
	enough := time.After(5 * time.Second)
	relay, db = withPool()
	relay.generation.Add(1)
	equal(t, db.Put(ctx, key+"/put", nil), nil)
	<-enough
	equal(t, lock.Context().Err(), nil)
}

func TestSlowTransfersNeedOneAttempt(t *testing.T) {
	_, key := setUp(t)
	value, count := make([]byte, 1<<20), new(atomic.Int64)
	slowly := func(to io.Writer, from io.Reader) {
		for err := error(nil); err == nil; time.Sleep(50 * time.Millisecond) {
			_, err = io.CopyN(to, from, 16<<10)
		}
	}
	db := must(eraft.New(started(proxy(func(w http.ResponseWriter, r *http.Request, _ func()) {
		count.Add(1)
		slowly(io.Discard, r.Body)
		if r.Method == "GET" {
			slowly(w, strings.NewReader(string(value)))
		}
	}))))
	equal(t, []any{db.Put(ctx, key, value), len(must(db.Get(ctx, key))), count.Load()}, []any{nil, len(value), int64(2)})
}

func TestCloseEndsWaitsButNotHeldLocks(t *testing.T) {
	_, key := setUp(t)
	db, ended := must(eraft.New(node)), make(chan error)
	held := must(db.Lock(ctx, key, []byte("a"), time.Hour))
	go func() { ended <- only(db.Lock(ctx, key, []byte("b"), time.Hour)) }()
	go func() { ended <- only(db.Wait(ctx, key, []byte("a"))) }()
	go func() { ended <- firstError(db.Watch(ctx, key, "")) }()
	go func() { ended <- firstError(db.Mirror(ctx, key)) }()
	time.Sleep(time.Second)
	db.Close()
	for range 4 {
		equal(t, errors.Is(<-ended, context.Canceled), true)
	}
	equal(t, errors.Join(held.Context().Err(), db.Renew(ctx, held.ID)), nil)
	held.Release()
	hasCode(t, db.Renew(ctx, held.ID), "lease_not_found")
	equal(t, must(db.Get(ctx, key)), nil)
}

func firstError[T any](results iter.Seq2[T, error]) error {
	for _, err := range results {
		if err != nil {
			return err
		}
	}
	return nil
}

func TestMirrorSaysThatItIsStaleAlthoughItsPollsSucceed(t *testing.T) {
	db, key := setUp(t)
	equal(t, db.Put(ctx, key, nil), nil)
	var isDown atomic.Bool
	address := started(proxy(func(w http.ResponseWriter, r *http.Request, send func()) {
		if r.URL.Path == "/v1/kv" && isDown.Load() {
			reject(w, 503, "unavailable")
		} else {
			send()
		}
	}))
	next, stop := iter.Pull2(must(eraft.New(address+","+address, eraft.WithRetryTime(0))).Mirror(ctx, key))
	defer stop()
	for _, isStale := range []bool{false, true, false} {
		isDown.Store(isStale)
		values, err, _ := next()
		equal(t, []any{len(values), err != nil, errors.Is(err, eraft.ErrStale)}, []any{1, isStale, isStale})
	}
}

func TestUpdateKeepsADeadlineWithAndWithoutKeepTTL(t *testing.T) {
	direct, prefix := setUp(t)
	for code, status := range map[string]int{"": 0, "invalid_request": 400, "upgrade_required": 503} {
		key, kept := prefix+"/"+code, new(atomic.Int64)
		db := must(eraft.New(started(proxy(func(w http.ResponseWriter, r *http.Request, send func()) {
			if r.URL.Query().Has("keep_ttl") && code != "" {
				reject(w, status, code)
				return
			}
			if r.URL.Query().Has("keep_ttl") {
				kept.Add(1)
			}
			// Only writes are slow, so the duration of a read does not show the delay.
			if r.Method == "PUT" {
				time.Sleep(50 * time.Millisecond)
			}
			send()
		}))))
		for _, ttl := range []time.Duration{time.Hour, 2 * time.Hour} {
			equal(t, db.Put(ctx, key, nil, eraft.WithTTL(ttl)), nil)
			end := time.Now().Add(ttl)
			for range 20 {
				must(db.Update(ctx, key, appendZ))
			}
			if moved := time.Until(end) - must(must(eraft.New(node)).GetItem(ctx, key)).TTL; moved.Abs() > 700*time.Millisecond {
				t.Fatalf("with %q, the deadline has moved by %v", code, -moved)
			}
		}
		equal(t, []any{kept.Load() >= 40, len(must(direct.Get(ctx, key)))}, []any{code == "", 20})
	}
}

func TestClientLearnsTheMembersAndWritesToNoOtherCluster(t *testing.T) {
	_, key := setUp(t)
	addresses := strings.Split(os.Getenv("FREE_ADDRESSES"), ",")
	serve := func(id int, members []string) (stop func()) {
		process := exec.Command(os.Getenv("PROGRAM"), "serve", "kv", "--id", fmt.Sprint(id), "--cluster", strings.Join(members, ","), "--db", t.TempDir())
		process.Args = append(process.Args, "--cluster-id", fmt.Sprint("of-", len(members)))
		equal(t, process.Start(), nil)
		stop = func() { _, _ = process.Process.Kill(), process.Wait() }
		t.Cleanup(stop)
		return stop
	}
	stop := []func(){serve(1, addresses), serve(2, addresses), serve(3, addresses)}
	first, second := must(eraft.New(addresses[0])), must(eraft.New(addresses[1], eraft.WithRetryTime(3*time.Second)))
	equal(t, errors.Join(first.Put(ctx, key, nil), only(second.Get(ctx, key))), nil)
	equal(t, first.Addresses(), addresses)

	stop[0]()
	stopForeign, foreign := serve(1, addresses[:1]), must(eraft.New(addresses[0]))
	equal(t, must(foreign.Get(ctx, key)), nil)
	equal(t, first.Append(ctx, key, []byte("own")), nil)
	equal(t, []string{string(must(first.Get(ctx, key))), string(must(foreign.Get(ctx, key)))}, []string{"own", ""})

	// Every address, given or learned, now belongs to another cluster.
	for id := 1; id < 3; id++ {
		stop[id]()
		stop[id] = serve(1, addresses[id:id+1])
		must(must(eraft.New(addresses[id])).Get(ctx, key))
	}
	var refused *eraft.Error
	equal(t, errors.As(only(first.Get(ctx, key)), &refused), true)
	equal(t, []any{refused.Code, refused.Temporary}, []any{"wrong_cluster", false})

	// A node of release 0.1.8 ignores the cluster's ID in a request.
	stopForeign()
	stop[1]()
	stop[2]()
	first.Close()
	foreign.Close()
	var paths sync.Map
	old := must(net.Listen("tcp", addresses[0]))
	defer old.Close()
	go http.Serve(old, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		// The other members connect with HTTP/2.
		if r.ProtoMajor == 1 {
			paths.Store(r.URL.Path, true)
		}
	}))
	// The client may be avoiding the address after a failure, so one write must follow its next contact.
	for round, hadContact := 0, false; round < 20 && !hadContact; round++ {
		_, hadContact = paths.Load("/v1/health")
		equal(t, second.Put(ctx, key, nil) != nil, true)
	}
	equal(t, slices.Collect(func(yield func(any) bool) { paths.Range(func(path, _ any) bool { return yield(path) }) }), []any{"/v1/health"})

	behindProxy := must(eraft.New(newRelay().address))
	must(behindProxy.Get(ctx, key))
	equal(t, len(behindProxy.Addresses()), 1)
}
