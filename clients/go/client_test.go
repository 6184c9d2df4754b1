// Tests against real nodes, which tests/cli/clients.rs starts. tests/clients/test_client.py has the same cases.
//
// NODE is a node, TLS_NODE one that requires the certificates in CERTS, and HISTORY a file that the caller checks afterwards.
// PROGRAM is eraft, and FREE_ADDRESSES are three addresses for further nodes. The checker must reject each history HISTORY.wrong-*.
package eraft_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"iter"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"eraft"
)

var node, ctx = os.Getenv("NODE"), context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func only[T any](_ T, err error) error { return err }

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %#v, want %#v", got, want)
	}
}

func hasCode(t *testing.T, err error, code string) {
	t.Helper()
	var rejection *eraft.Error
	if !errors.As(err, &rejection) || rejection.Code != code || rejection.Temporary {
		t.Fatalf("got %v, want the permanent error %s", err, code)
	}
}

func recording(addresses string, options ...eraft.Option) *eraft.Client {
	return must(eraft.New(addresses, append(options, eraft.WithHistory(os.Getenv("HISTORY")))...))
}

func needNodes(t *testing.T) {
	if node == "" {
		t.Skip("these tests need nodes; run `cargo test --test cli clients:: -- --include-ignored`")
	}
}

func setUp(t *testing.T) (*eraft.Client, string) {
	needNodes(t)
	t.Parallel()
	return recording(node), "go/" + t.Name()
}

// relay forwards requests to the node. It forwards nothing while it hangs, and cuts off the replies to writes while it drops.
type relay struct {
	address      string
	hangs, drops atomic.Bool
	// generation is raised to silence the existing connections.
	generation atomic.Int64
}

func newRelay() *relay {
	server := must(net.Listen("tcp", "127.0.0.1:0"))
	r := &relay{address: server.Addr().String()}
	go func() {
		for {
			near, far, isWrite := must(server.Accept()), must(net.Dial("tcp", node)), new(atomic.Bool)
			go r.copy(near, far, isWrite, false)
			go r.copy(far, near, isWrite, true)
		}
	}()
	return r
}

func (r *relay) copy(source, target net.Conn, isWrite *atomic.Bool, isReply bool) {
	defer target.Close()
	for buffer, generation := make([]byte, 1<<16), r.generation.Load(); ; {
		size, err := source.Read(buffer)
		if r.drops.Load() && bytes.Contains(buffer[:size], []byte("idempotency-key")) {
			isWrite.Store(true)
		}
		if err != nil || isReply && isWrite.Load() {
			return
		}
		if !r.hangs.Load() && generation == r.generation.Load() {
			_, _ = target.Write(buffer[:size])
		}
	}
}

// deadAddress returns an address that closes each connection.
func deadAddress() string {
	server := must(net.Listen("tcp", "127.0.0.1:0"))
	go func() {
		for {
			must(server.Accept()).Close()
		}
	}()
	return server.Addr().String()
}

func appendZ(old []byte) ([]byte, error) { return append(old, 'z'), nil }

// scripted returns the address of a proxy that gives each request to the next step. A nil step lets it pass.
func scripted(steps ...func(send func())) string {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: node})
	var count atomic.Int64
	return httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		send := func() { proxy.ServeHTTP(w, r) }
		if position := int(count.Add(1)) - 1; position < len(steps) && steps[position] != nil {
			steps[position](send)
		} else {
			send()
		}
	})).Listener.Addr().String()
}

func TestUpdateHasOneEffectHoweverOftenItsFirstErrorIsRetried(t *testing.T) {
	_, key := setUp(t)
	// A short reply stays in the server's buffer until the handler returns.
	drop := func(func()) { panic(http.ErrAbortHandler) }
	loseReply := func(send func()) { send(); drop(nil) }
	db := must(eraft.New(scripted(nil, drop, nil, nil, loseReply), eraft.WithRetryTime(0)))
	var first, second *eraft.UnknownError
	equal(t, errors.As(only(db.Update(ctx, key, appendZ)), &first), true)
	equal(t, must(eraft.New(node)).Put(ctx, key, []byte("100")), nil)
	equal(t, errors.As(only(first.Retry(ctx)), &second), true)
	for _, unknown := range []*eraft.UnknownError{first, first, second} {
		equal(t, string(must(unknown.Retry(ctx)).Items[0].Value), "100z")
	}
	equal(t, string(must(db.Get(ctx, key))), "100z")
}

func TestUpdateKeepsTheExpiryUnlessGivenOne(t *testing.T) {
	db, key := setUp(t)
	lock := must(db.Lock(ctx, key, nil, time.Hour))
	for _, options := range [][]eraft.WriteOption{nil, {eraft.WithTTL(time.Hour)}, {eraft.WithLease(must(db.Lease(ctx, time.Hour)).ID)}} {
		hasCode(t, only(db.Update(ctx, key, appendZ, options...)), "condition_failed")
	}
	equal(t, string(must(db.Update(ctx, key, appendZ, eraft.WithLease(lock.ID)))), "z")
	equal(t, must(db.GetItem(ctx, key)).Lease, lock.ID)
	lock.Release()
	must(db.Update(ctx, key, appendZ, eraft.WithTTL(time.Hour)))
	must(db.Update(ctx, key, appendZ))
	equal(t, must(db.GetItem(ctx, key)).TTL > 0, true)
}

func TestUpdateFailsOnceTheKeyHasLostItsLease(t *testing.T) {
	db, key := setUp(t)
	var lease *eraft.Lease
	updateAfter := func(rival func() error) ([]byte, error) {
		once := sync.OnceValue(rival)
		return db.Update(ctx, key, func(old []byte) ([]byte, error) { return append(old, 'z'), once() }, eraft.WithLease(lease.ID))
	}
	rival := []byte("rival")
	for _, step := range []struct {
		lose  func() error
		value []byte
	}{
		{func() error { return db.Revoke(ctx, lease.ID) }, nil},
		{func() error { return only(db.Delete(ctx, key)) }, nil},
		{func() error { return db.Put(ctx, key, rival) }, rival},
		{func() error { return db.Put(ctx, key, rival, eraft.WithLease(must(db.Lease(ctx, time.Hour)).ID)) }, rival},
	} {
		lease = must(db.Lease(ctx, time.Hour))
		equal(t, db.Put(ctx, key, []byte("a"), eraft.WithLease(lease.ID)), nil)
		hasCode(t, only(updateAfter(step.lose)), "condition_failed")
		equal(t, must(db.Get(ctx, key)), step.value)
	}
	// A conflict under the same lease is no loss.
	equal(t, db.Put(ctx, key, rival, eraft.WithLease(lease.ID)), nil)
	equal(t, string(must(updateAfter(func() error { return db.Append(ctx, key, []byte("y")) }))), "rivalyz")
}

func TestRecorderAcceptsALockThatCreatesItsKeyTwice(t *testing.T) {
	db, key := setUp(t)
	var wasDeleted atomic.Bool
	deleteAndLoseReply := func(send func()) {
		send()
		wasDeleted.Store(must(db.Delete(ctx, key)))
		panic(http.ErrAbortHandler)
	}
	lock := must(recording(scripted(nil, nil, deleteAndLoseReply)).Lock(ctx, key, []byte("a"), time.Hour))
	defer lock.Release()
	equal(t, []any{wasDeleted.Load(), string(must(db.Get(ctx, key)))}, []any{true, "a"})
}

func TestEmptyOperationIsRejectedBeforeItIsRecorded(t *testing.T) {
	db, key := setUp(t)
	ops := []eraft.Op{eraft.Get(key), {}}
	for _, txn := range []eraft.Txn{{Then: ops}, {Else: ops}} {
		hasCode(t, only(db.Transact(ctx, txn)), "invalid_request")
	}
	equal(t, bytes.Contains(must(os.ReadFile(os.Getenv("HISTORY"))), []byte(key)), false)
}

func TestZeroSettingsAreRejected(t *testing.T) {
	db, key := setUp(t)
	for _, option := range []eraft.WriteOption{eraft.WithIdempotencyKey(""), eraft.WithTTL(0), eraft.WithLease("")} {
		hasCode(t, db.Put(ctx, key, nil, option), "invalid_request")
	}
	for _, op := range []eraft.Op{eraft.Put(key, nil).WithTTL(0), eraft.Put(key, nil).WithLease("")} {
		hasCode(t, only(db.Transact(ctx, eraft.Txn{Then: []eraft.Op{op}})), "invalid_request")
	}
	equal(t, only(eraft.New(node, eraft.WithTLS(nil))) != nil, true)
	hasCode(t, must(eraft.New(node, eraft.WithRetryTime(5*time.Second))).Put(ctx, strings.Repeat("é", 12000), nil), "request_too_large")
}

func TestWaitRemembersAHungNodeAndEndsWithItsContext(t *testing.T) {
	_, key := setUp(t)
	hung := newRelay()
	hung.hangs.Store(true)
	db := must(eraft.New(hung.address + "," + node))
	wait := func(known []byte, limit time.Duration) error {
		short, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		return only(db.Wait(short, key, known))
	}
	hasTimedOut := errors.Is(wait([]byte("old"), 100*time.Millisecond), context.DeadlineExceeded)
	equal(t, []any{hasTimedOut, wait([]byte("old"), 1900*time.Millisecond)}, []any{true, nil})
	equal(t, wait(nil, 1900*time.Millisecond), context.DeadlineExceeded)
}

func TestRecorderShowsWrongResultsButAcceptsRepeatedWrites(t *testing.T) {
	first, prefix := setUp(t)
	for _, db := range []*eraft.Client{first, recording(node)} {
		equal(t, errors.Join(db.Put(ctx, prefix, nil), db.Put(ctx, prefix, []byte("1"), eraft.WithIdempotencyKey(prefix)), only(db.Get(ctx, prefix))), nil)
	}
	other, one, two, hour := must(eraft.New(node)), []byte("1"), []byte("2"), eraft.WithTTL(time.Hour)
	for name, misbehave := range map[string]func(*eraft.Client, string) error{
		"two-holders": func(db *eraft.Client, key string) error {
			must(db.Delete(ctx, key))
			defer must(db.Lock(ctx, key, nil, time.Hour)).Release()
			must(other.Delete(ctx, key))
			must(db.Lock(ctx, key, nil, time.Hour)).Release()
			return nil
		},
		"early-expiry": func(db *eraft.Client, key string) error {
			return errors.Join(db.Put(ctx, key, two, hour), only(db.Update(ctx, key, appendZ)), only(other.Delete(ctx, key)))
		},
		"early-end-of-lease": func(db *eraft.Client, key string) error {
			id := must(other.Lease(ctx, time.Hour)).ID
			return errors.Join(db.Renew(ctx, id), db.Put(ctx, key, two, eraft.WithLease(id)), only(other.Delete(ctx, key)))
		},
		"lost-put": func(db *eraft.Client, key string) error {
			return errors.Join(db.Put(ctx, key, two, eraft.WithIdempotencyKey(key)), other.Put(ctx, key, one))
		},
		"doubled-append": func(db *eraft.Client, key string) error {
			own := eraft.WithIdempotencyKey(key)
			return errors.Join(db.Append(ctx, key, two, own), db.Append(ctx, key, two, own), other.Append(ctx, key, two))
		},
		"vanished-key": func(db *eraft.Client, key string) error {
			return errors.Join(db.Put(ctx, key, two, hour), db.Put(ctx, key, one), only(other.Delete(ctx, key)))
		},
		"vanished-append": func(db *eraft.Client, key string) error {
			return errors.Join(db.Put(ctx, key, two, hour), only(db.Delete(ctx, key)), db.Append(ctx, key, one), only(other.Delete(ctx, key)))
		},
		"vanished-swap": func(db *eraft.Client, key string) error {
			return errors.Join(db.Put(ctx, key, two, hour), only(db.CompareAndSet(ctx, key, two, one)), only(other.Delete(ctx, key)))
		},
		"vanished-after-update": func(db *eraft.Client, key string) error {
			return errors.Join(only(db.Update(ctx, key, appendZ, hour)), db.Put(ctx, key, one), only(other.Delete(ctx, key)))
		},
		"vanished-after-wait": func(db *eraft.Client, key string) error {
			short, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			equal(t, errors.Is(only(db.Lock(short, key, nil, time.Hour)), context.DeadlineExceeded), true)
			return errors.Join(db.Put(ctx, key, two), only(other.Delete(ctx, key)))
		},
		"lock-of-a-permanent-key": func(db *eraft.Client, key string) error {
			must(other.Delete(ctx, key))
			must(db.Lock(ctx, key, nil, time.Hour)).Release()
			return nil
		},
	} {
		db, key := must(eraft.New(node, eraft.WithHistory(os.Getenv("HISTORY")+".wrong-"+name))), prefix+"/"+name
		equal(t, errors.Join(db.Put(ctx, key, one), misbehave(db, key), only(db.Get(ctx, key))), nil)
	}
}

func TestRecorderAcceptsALateFirstReadOfAnExpiredKey(t *testing.T) {
	db, key := setUp(t)
	lock := must(must(eraft.New(node)).Lock(ctx, key, nil, time.Hour))
	overtake := func(send func()) {
		send()
		lock.Release()
		must(db.Get(ctx, key))
	}
	equal(t, must(recording(scripted(overtake)).Get(ctx, key)), nil)
}

func TestRecorderAcceptsAnExpiryAtAnyPoint(t *testing.T) {
	db, prefix := setUp(t)
	other, brief := must(eraft.New(node)), eraft.WithTTL(200*time.Millisecond)
	for point := range 5 {
		key := prefix + "/" + strings.Repeat("x", point)
		equal(t, other.Put(ctx, key, []byte("a"), brief), nil)
		for position, step := range []func() error{
			func() error { return only(db.Get(ctx, key)) },
			func() error { return db.Append(ctx, key, []byte("b")) },
			func() error { return only(db.Update(ctx, key, appendZ)) },
			func() error { return only(db.CompareAndSet(ctx, key, nil, []byte("c"))) },
			func() error { return db.Put(ctx, key, []byte("d"), brief) },
		} {
			equal(t, step(), nil)
			if position == point {
				time.Sleep(400 * time.Millisecond)
			}
		}
		must(db.Get(ctx, key))
	}
}

func TestRecorderAcceptsTransactionsAndTheirRepetitions(t *testing.T) {
	db, key := setUp(t)
	other, old := key+"/\xff", []byte("old")
	for _, writer := range []*eraft.Client{must(eraft.New(node)), db} {
		equal(t, writer.Put(ctx, other, old, eraft.WithIdempotencyKey(key+"/put")), nil)
	}
	steps := []eraft.Op{eraft.Put(key, nil), eraft.Get(key), eraft.Delete(key), eraft.Append(key, old), eraft.Get(key)}
	for range 2 {
		// The repetition gets the first result, although its comparison would now hold.
		txn := eraft.Txn{If: []eraft.Compare{eraft.Exists(key, true)}, Then: steps}
		equal(t, must(db.Transact(ctx, txn, eraft.WithIdempotencyKey(key))).Succeeded, false)
		txn.If = []eraft.Compare{eraft.HasVersion(other, must(db.GetItem(ctx, other)).Version), eraft.HasValue(other, old)}
		equal(t, must(db.Transact(ctx, txn)).Succeeded, true)
	}
}

func TestRecorderTellsAPlainWriteFromTheEquivalentTransaction(t *testing.T) {
	db, key := setUp(t)
	once, value := eraft.WithIdempotencyKey(key), []byte("a")
	for range 2 {
		equal(t, db.Append(ctx, key, value, once), nil)
		must(db.Transact(ctx, eraft.Txn{Then: []eraft.Op{eraft.Append(key, value)}}, once))
	}
	equal(t, string(must(db.Get(ctx, key))), "aa")
	// A put with a time to live is a transaction, so the second call repeats the first.
	once = eraft.WithIdempotencyKey(key + "/ttl")
	equal(t, db.Put(ctx, key, value, eraft.WithTTL(time.Hour), once), nil)
	equal(t, db.Put(ctx, key, []byte("c")), nil)
	must(db.Transact(ctx, eraft.Txn{Then: []eraft.Op{eraft.Put(key, value).WithTTL(time.Hour)}}, once))
	equal(t, string(must(db.Get(ctx, key))), "c")
}

func TestRetryThatIsRejectedPermanentlyCannotBeRetried(t *testing.T) {
	db, key := setUp(t)
	lease := must(db.Lease(ctx, time.Hour))
	lossy := must(eraft.New(scripted(func(func()) { panic(http.ErrAbortHandler) }), eraft.WithRetryTime(0)))
	var first, second *eraft.UnknownError
	equal(t, errors.As(lossy.Put(ctx, key, nil, eraft.WithLease(lease.ID)), &first), true)
	lease.Release()
	err := only(first.Retry(ctx))
	equal(t, errors.As(err, &second) && !errors.As(err, new(*eraft.Error)), true)
	equal(t, []bool{first.CanRetry(), second.CanRetry(), strings.Contains(err.Error(), "lease_not_found")}, []bool{true, false, true})
}

func TestHistoryDropsAnIncompleteLine(t *testing.T) {
	path := t.TempDir() + "/torn.jsonl"
	history := must(eraft.OpenHistory(path, "kv", nil))
	equal(t, os.WriteFile(path, append(must(os.ReadFile(path)), `{"proc`...), 0o666), nil)
	equal(t, history.Operation("get", nil, func() (eraft.Fields, error) { return nil, nil }), nil)
	equal(t, json.Valid(bytes.Split(must(os.ReadFile(path)), []byte("\n"))[1]), true)
}

func TestOperationsKeepAnyBytesAndTellEmptyFromMissing(t *testing.T) {
	db, prefix := setUp(t)
	key := prefix + "/../ +%?\xff"
	equal(t, must(eraft.New(node)).Put(ctx, key, []byte("old")), nil)
	for _, old := range [][]byte{nil, {}, []byte("old")} {
		equal(t, must(db.CompareAndSet(ctx, key, old, nil)), len(old) > 0)
	}
	equal(t, must(db.Get(ctx, key)), []byte{})
	equal(t, db.Append(ctx, key, []byte{0xfe}), nil)
	var scanned []eraft.Item
	for item, err := range db.Scan(ctx, prefix) {
		scanned = append(scanned, must(item, err))
	}
	equal(t, scanned, []eraft.Item{*must(db.GetItem(ctx, key))})
	result := must(db.Transact(ctx, eraft.Txn{
		If:   []eraft.Compare{eraft.HasVersion(key, 0)},
		Then: []eraft.Op{eraft.Put(key, nil)},
		Else: []eraft.Op{eraft.Get(key), eraft.Delete(key)},
	}))
	equal(t, []any{result.Succeeded, result.Items[0].Value}, []any{false, []byte{0xfe}})
	equal(t, must(db.Delete(ctx, key)), false)
	equal(t, db.Put(ctx, key, []byte("brief"), eraft.WithTTL(50*time.Millisecond)), nil)
	equal(t, must(db.Wait(ctx, key, []byte("brief"))), nil)
	equal(t, must(db.Get(ctx, key)), nil)
}

func TestUpdateLosesNoIncrement(t *testing.T) {
	db, key := setUp(t)
	var running sync.WaitGroup
	for range 6 {
		running.Add(1)
		go func() {
			defer running.Done()
			must(db.Update(ctx, key, appendZ))
		}()
	}
	running.Wait()
	equal(t, string(must(db.Get(ctx, key))), "zzzzzz")
}

func TestCallsLeaveDeadAndHungNodes(t *testing.T) {
	db, key := setUp(t)
	hung := newRelay()
	hung.hangs.Store(true)
	equal(t, recording(deadAddress()+","+hung.address+","+node).Append(ctx, key, []byte("x")), nil)
	equal(t, string(must(db.Get(ctx, key))), "x")

	// A deadline that ends the first call must not send the next one to the same node.
	key += "/unrecorded"
	impatient := must(eraft.New(hung.address + "," + node))
	short, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	var unknown *eraft.UnknownError
	err := impatient.Append(short, key, []byte("y"))
	equal(t, errors.As(err, &unknown) && errors.Is(err, context.DeadlineExceeded), true)
	equal(t, must(unknown.Retry(ctx)).Succeeded, true)
	equal(t, string(must(impatient.Get(ctx, key))), "y")
}

func TestUnknownWriteIsRepeatedOnce(t *testing.T) {
	direct, key := setUp(t)
	relay := newRelay()
	db := recording(relay.address, eraft.WithRetryTime(0))
	var unknown *eraft.UnknownError
	for _, step := range []struct {
		write func() error
		value string
	}{
		{func() error { return db.Append(ctx, key, []byte("x")) }, "x"},
		{func() error { return only(db.CompareAndSet(ctx, key, []byte("x"), []byte("y"))) }, "y"},
		{func() error { return only(db.Update(ctx, key, appendZ)) }, "yz"},
		{func() error { return only(db.Delete(ctx, key)) }, ""},
	} {
		relay.drops.Store(true)
		equal(t, errors.As(step.write(), &unknown), true)
		equal(t, errors.As(only(unknown.Retry(ctx)), &unknown), true)
		relay.drops.Store(false)
		equal(t, string(must(direct.Get(ctx, key))), step.value)
		equal(t, must(unknown.Retry(ctx)).Succeeded, true)
		equal(t, string(must(direct.Get(ctx, key))), step.value)
	}
	equal(t, must(direct.Delete(ctx, key, eraft.WithIdempotencyKey(unknown.IdempotencyKey))), true)
}

func TestRejectionsHaveTheirCodes(t *testing.T) {
	db, key := setUp(t)
	// A connection holds its local port, on which nothing listens.
	held := must(net.Dial("tcp", node))
	defer held.Close()
	hasCode(t, must(eraft.New(held.LocalAddr().String()+","+node)).Put(ctx, key, make([]byte, 8<<20)), "value_too_large")
	hasCode(t, db.Append(ctx, key, nil, eraft.WithTTL(time.Second)), "invalid_request")
	// An unanswered attempt hides a later rejection only if it was a write.
	var unknown *eraft.UnknownError
	equal(t, errors.As(must(eraft.New(deadAddress()+","+node)).Put(ctx, key, nil, eraft.WithLease("none")), &unknown), true)
	hasCode(t, only(must(eraft.New(deadAddress()+","+node)).Lease(ctx, 0)), "invalid_request")
	for _, address := range []string{"", "http://a:1", "a:port", "a:1 b:2", "a:1,", "a", "a:", "a:0", "a:65536", "[::1]"} {
		equal(t, only(eraft.New(address)) != nil, true)
	}
	equal(t, only(eraft.OpenHistory(os.Getenv("HISTORY"), "bank", nil)) != nil, true)
}

func TestMirrorResumesAtAnotherNodeAndAfterLostEvents(t *testing.T) {
	_, key := setUp(t)
	relay, db := newRelay(), must(eraft.New(node))
	pull, stop := iter.Pull2(must(eraft.New(relay.address+","+node)).Mirror(ctx, key))
	defer stop()
	next := func() map[string][]byte {
		values, err, _ := pull()
		return must(values, err)
	}
	equal(t, len(next()), 0)
	relay.hangs.Store(true)
	for range 18 {
		equal(t, db.Put(ctx, key, make([]byte, 1_000_000)), nil)
	}
	equal(t, db.Put(ctx, key, []byte("last")), nil)
	equal(t, next(), map[string][]byte{key: []byte("last")})
	must(db.Delete(ctx, key))
	equal(t, len(next()), 0)
}

func TestLockTellsItsHolderOfEachKindOfLoss(t *testing.T) {
	db, key := setUp(t)
	relay := newRelay()
	var lock *eraft.Lock
	for _, lose := range []func(){
		func() { equal(t, db.Revoke(ctx, lock.ID), nil) },
		func() { must(db.Delete(ctx, key)) },
		func() { relay.hangs.Store(true) },
	} {
		lock = must(recording(relay.address).Lock(ctx, key, []byte("a"), 3*time.Second))
		lose()
		<-lock.Context().Done()
		equal(t, context.Cause(lock.Context()), eraft.ErrLost)
		lock.Release()
	}
	successor := must(db.Lock(ctx, key, []byte("b"), 10*time.Minute))
	short, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	equal(t, errors.Is(only(db.Lock(short, key, nil, time.Second)), context.DeadlineExceeded), true)
	cancel()
	equal(t, successor.Context().Err(), nil)
	equal(t, []any{successor.Token > lock.Token, string(must(db.Get(ctx, key)))}, []any{true, "b"})
	successor.Release()
	equal(t, must(db.Get(ctx, key)), nil)
}

func TestWaiterThatGivesUpInAnOutageDoesNotWaitForItsLease(t *testing.T) {
	db, key := setUp(t)
	holder, relay := must(db.Lock(ctx, key, nil, time.Hour)), newRelay()
	defer holder.Release()
	short, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	time.AfterFunc(time.Second, func() { relay.hangs.Store(true) })
	waiter := must(eraft.New(relay.address, eraft.WithRetryTime(time.Hour)))
	equal(t, errors.Is(only(waiter.Lock(short, key, nil, time.Hour)), context.DeadlineExceeded), true)
}

func TestTLSNeedsTheRightCertificates(t *testing.T) {
	_, key := setUp(t)
	secure, certs := os.Getenv("TLS_NODE"), os.Getenv("CERTS")
	put := func(address string, options ...eraft.Option) error {
		return must(eraft.New(address, append(options, eraft.WithRetryTime(5*time.Second))...)).Put(ctx, key, nil)
	}
	own := eraft.WithTLSFiles(certs+"/ca.crt", certs+"/app.crt", certs+"/app.key")
	equal(t, put(secure, own), nil)
	hasCode(t, put(secure, eraft.WithTLSFiles(certs+"/other/ca.crt", certs+"/app.crt", certs+"/app.key")), "tls_failed")
	hasCode(t, put(secure, eraft.WithTLSFiles(certs+"/ca.crt", "", "")), "tls_failed")
	anonymous := must(eraft.New(secure, eraft.WithTLSFiles(certs+"/ca.crt", "", "")))
	for range 20 {
		hasCode(t, anonymous.Put(ctx, key, make([]byte, 200_000)), "tls_failed")
	}
	// A connection holds its local port, on which nothing listens.
	held := must(net.Dial("tcp", node))
	defer held.Close()
	var rejection *eraft.Error
	distrusting := must(eraft.New(secure+strings.Repeat(","+held.LocalAddr().String(), 20), eraft.WithTLSFiles(certs+"/other/ca.crt", "", ""), eraft.WithRetryTime(time.Second)))
	equal(t, errors.As(distrusting.Put(ctx, key, nil), &rejection) && rejection.Code == "tls_failed", true)
	hasCode(t, put(node, own), "tls_failed")
	hasCode(t, put(secure), "tls_required")
	equal(t, strings.Contains(put(secure).Error(), "WithTLSFiles"), true)
}

// Without the option, protoc-gen-go needs a flag.
func TestProtoFileNamesItsGoPackage(t *testing.T) {
	equal(t, bytes.Contains(must(os.ReadFile("../../proto/api.proto")), []byte("\noption go_package = ")), true)
}
