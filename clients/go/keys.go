package eraft

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unicode"
)

// The cluster remembers an idempotency key for 10 minutes. A pause between the last check of a write's age and its sending lasts at most
// 2 minutes, after which a node closes the idle connection. One more minute is for the write's execution.
const repeatTime = 7 * time.Minute

// Up to this size, a put with the caller's idempotency key is sent as a transaction, whose version tells the checker whether the write
// is new. The request must be the same without a recorder, because any process may repeat it.
const versionedPutBytes = 64 << 10

const txnPath = "/v1/txn"

// WriteOption is a setting of one write.
type WriteOption func(*writeSettings)

type writeSettings struct {
	idempotencyKey, lease *string
	ttl                   *time.Duration
	// With keepsTTL, the server keeps the key's deadline.
	keepsTTL bool
}

func settingsOf(options []WriteOption) (settings writeSettings) {
	for _, option := range options {
		option(&settings)
	}
	return settings
}

// WithIdempotencyKey replaces the write's random key, which makes the write safe to repeat from another process for 10 minutes.
func WithIdempotencyKey(key string) WriteOption {
	return func(s *writeSettings) { s.idempotencyKey = &key }
}

// WithTTL deletes the key of a Put, CompareAndSet or Update after ttl.
func WithTTL(ttl time.Duration) WriteOption { return func(s *writeSettings) { s.ttl = &ttl } }

// WithLease deletes the key of a Put, CompareAndSet or Update when the lease ends.
func WithLease(id string) WriteOption { return func(s *writeSettings) { s.lease = &id } }

// Get returns the value, or nil if the key does not exist.
func (c *Client) Get(ctx context.Context, key string) ([]byte, error) {
	result, err := c.execute(ctx, request{method: "GET", path: keyPath("kv", key)}, Txn{Then: []Op{Get(key)}}, nil)
	if err != nil || result.Items[0] == nil {
		return nil, err
	}
	return result.Items[0].Value, nil
}

// GetItem is like Get, but also returns the key's version.
func (c *Client) GetItem(ctx context.Context, key string) (*Item, error) {
	result, err := c.execute(ctx, readItem(key), Txn{Then: []Op{Get(key)}}, nil)
	if err != nil {
		return nil, err
	}
	return result.Items[0], nil
}

// Put sets the key. Without WithTTL or WithLease, it never expires.
func (c *Client) Put(ctx context.Context, key string, value []byte, options ...WriteOption) error {
	if s := settingsOf(options); s.idempotencyKey != nil && s.ttl == nil && s.lease == nil && len(value) <= versionedPutBytes {
		_, err := c.Transact(ctx, Txn{Then: []Op{Put(key, value)}}, options...)
		return err
	}
	_, err := c.execute(ctx, request{method: "PUT", path: keyPath("kv", key), body: value}, Txn{Then: []Op{Put(key, value)}}, options)
	return err
}

// Append appends to the key, and creates it if it is missing.
func (c *Client) Append(ctx context.Context, key string, value []byte, options ...WriteOption) error {
	_, err := c.execute(ctx, request{method: "POST", path: keyPath("append", key), body: value}, Txn{Then: []Op{Append(key, value)}}, options)
	return err
}

// Delete returns whether the key existed.
func (c *Client) Delete(ctx context.Context, key string, options ...WriteOption) (bool, error) {
	result, err := c.execute(ctx, request{method: "DELETE", path: keyPath("kv", key)}, Txn{Then: []Op{Delete(key)}}, options)
	return err == nil && result.Items[0] != nil, err
}

// CompareAndSet is like Put, but only if the key's value is expected, where nil is a missing key. It returns whether it was.
func (c *Client) CompareAndSet(ctx context.Context, key string, expected, value []byte, options ...WriteOption) (bool, error) {
	r, equivalent := swap(key, expected, value)
	result, err := c.execute(ctx, r, equivalent, options)
	return result.Succeeded, err
}

func swap(key string, expected, value []byte) (request, Txn) {
	condition := http.Header{"If-None-Match": {"*"}}
	if expected != nil {
		condition = http.Header{"If-Match": {etag(expected)}}
	}
	equivalent := Txn{If: []Compare{HasValue(key, expected)}, Then: []Op{Put(key, value)}}
	return request{method: "PUT", path: keyPath("kv", key), body: value, header: condition}, equivalent
}

// Transact executes txn atomically.
func (c *Client) Transact(ctx context.Context, txn Txn, options ...WriteOption) (Result, error) {
	body, err := json.Marshal(txn)
	if err != nil {
		return Result{}, err
	}
	return c.execute(ctx, request{method: "POST", path: txnPath, body: body}, txn, options)
}

func (c *Client) execute(ctx context.Context, r request, txn Txn, options []WriteOption) (Result, error) {
	send, err := c.prepare(ctx, r, txn, settingsOf(options))
	if err != nil {
		return Result{}, err
	}
	return send(ctx)
}

// prepare returns a function that sends and records a request that is equivalent to txn. All its calls have one effect.
func (c *Client) prepare(ctx context.Context, r request, txn Txn, settings writeSettings) (func(context.Context) (Result, error), error) {
	if err := settings.apply(&r, &txn); err != nil {
		return nil, err
	}
	isWrite := slices.ContainsFunc(slices.Concat(txn.Then, txn.Else), func(op Op) bool { return op.kind != "get" })
	var key string
	if isWrite && settings.idempotencyKey != nil {
		key = *settings.idempotencyKey
	} else if isWrite {
		key = randomKey()
	}
	// The store executes a write with parameters as a transaction, and keeps the idempotency keys of other writes apart.
	isPlain := r.path != txnPath && !strings.Contains(r.path, "?")
	recorded, err := c.record(ctx, txn, key, settings.idempotencyKey == nil, isPlain)
	if err != nil {
		return nil, err
	}
	if isWrite {
		if r.header == nil {
			r.header = http.Header{}
		}
		r.header.Set("Idempotency-Key", key)
		began := now()
		r.began = &began
	}
	// The caller may reuse its buffer before a retry.
	r.body = bytes.Clone(r.body)
	var wasSent atomic.Bool
	var send func(context.Context) (Result, error)
	send = func(ctx context.Context) (Result, error) {
		isRepetition := wasSent.Swap(true)
		answer, err := c.send(ctx, r)
		var result Result
		if err == nil {
			result, err = answer.result(r.path == txnPath, txn)
		}
		var rejection *Error
		switch {
		case err == nil:
			recorded.end(result)
			return result, nil
		case !isWrite || errors.As(err, &rejection) && !isRepetition:
			recorded.fail(err)
			return Result{}, err
		case isFinal(err, ""):
			// The rejection says nothing about the earlier attempts, and further ones would get it too.
			futile := fmt.Errorf("further retries cannot help, because this one was rejected permanently: %v", err)
			return Result{}, &UnknownError{IdempotencyKey: key, cause: futile}
		case rejection != nil:
			// The result must not match *Error, which would prove that nothing was written.
			err = withContext(ctx, errors.New(rejection.Error()))
		}
		unknown := &UnknownError{IdempotencyKey: key, cause: err}
		if !r.isTooOld() {
			unknown.repeat = send
		}
		return Result{}, unknown
	}
	return send, nil
}

// apply validates the settings, and adds the expiry to a put.
func (s writeSettings) apply(r *request, txn *Txn) error {
	if key := s.idempotencyKey; key != nil && (*key == "" || strings.ContainsFunc(*key, unicode.IsControl)) {
		return invalid("the idempotency key %q is empty or has a control character", *key)
	}
	if (s.ttl != nil || s.lease != nil) && r.method != "PUT" {
		return invalid("only Put, CompareAndSet and Update accept a TTL or a lease; in a transaction, use Op.WithTTL or Op.WithLease")
	}
	if s.keepsTTL {
		r.addParameter("keep_ttl", "true")
		txn.Then[0].keepsTTL = true
	}
	if s.ttl != nil {
		r.addParameter("ttl", milliseconds(*s.ttl))
		txn.Then[0] = txn.Then[0].WithTTL(*s.ttl)
	}
	if s.lease != nil {
		r.addParameter("lease", *s.lease)
		txn.Then[0] = txn.Then[0].WithLease(*s.lease)
	}
	for _, op := range slices.Concat(txn.Then, txn.Else) {
		if op.invalid != nil {
			return op.invalid
		}
		if op.kind == "" {
			return invalid("an Op is empty; create it with Get, Put, Append or Delete")
		}
	}
	return nil
}

func (r *request) addParameter(name, value string) {
	separator := "?"
	if strings.Contains(r.path, "?") {
		separator = "&"
	}
	r.path += separator + name + "=" + url.QueryEscape(value)
}

func readItem(key string) request {
	return request{method: "GET", path: keyPath("kv", key) + "?versions"}
}

// item returns the key that a request for one key has read or written.
func (r reply) item(key string) *Item {
	if r.status == http.StatusNotFound {
		return nil
	}
	// An absent header stands for 0.
	number := func(name string) uint64 {
		value, _ := strconv.ParseUint(r.header.Get(name), 10, 64)
		return value
	}
	ttl := time.Duration(number("Eraft-Ttl-Ms")) * time.Millisecond
	if r.header.Get("Eraft-Ttl-Ms") != "" {
		ttl = max(ttl, time.Millisecond)
	}
	return &Item{key, present(r.body), number("Eraft-Version"), number("Eraft-Created"), r.header.Get("Eraft-Lease"), ttl}
}

func (r reply) result(isTransaction bool, txn Txn) (Result, error) {
	if r.status == http.StatusPreconditionFailed {
		return Result{}, nil
	}
	if !isTransaction {
		return Result{true, []*Item{r.item(txn.Then[0].key)}}, nil
	}
	var decoded struct {
		Succeeded bool
		Results   []*entry
	}
	if err := r.decode(&decoded); err != nil {
		return Result{}, err
	}
	result, executed := Result{Succeeded: decoded.Succeeded}, txn.Else
	if decoded.Succeeded {
		executed = txn.Then
	}
	if len(decoded.Results) != len(executed) {
		return Result{}, fmt.Errorf("eraft: the reply has %d results for %d operations", len(decoded.Results), len(executed))
	}
	for position, op := range executed {
		item := decoded.Results[position].item()
		if item != nil {
			item.Key = op.key
		}
		result.Items = append(result.Items, item)
	}
	return result, nil
}

func etag(value []byte) string {
	return fmt.Sprintf(`"%x"`, sha256.Sum256(value))
}

func randomKey() string {
	var key [16]byte
	if _, err := rand.Read(key[:]); err != nil {
		// Go 1.24 and later abort in the same case.
		panic(err)
	}
	return hex.EncodeToString(key[:])
}
