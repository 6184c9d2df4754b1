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
	"time"
	"unicode"
)

// The cluster remembers an idempotency key for 10 minutes. The rest is a margin for requests in flight.
const repeatTime = 8 * time.Minute

const txnPath = "/v1/txn"

// WriteOption is a setting of one write.
type WriteOption func(*writeSettings)

type writeSettings struct {
	idempotencyKey, lease string
	ttl                   time.Duration
}

// WithIdempotencyKey replaces the write's random key, which makes the write safe to repeat from another process for 10 minutes.
func WithIdempotencyKey(key string) WriteOption {
	return func(s *writeSettings) { s.idempotencyKey = key }
}

// WithTTL deletes the key of a Put or CompareAndSet after ttl.
func WithTTL(ttl time.Duration) WriteOption { return func(s *writeSettings) { s.ttl = ttl } }

// WithLease deletes the key of a Put or CompareAndSet when the lease ends.
func WithLease(id string) WriteOption { return func(s *writeSettings) { s.lease = id } }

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

// CompareAndSet sets the key if its value is expected, where nil is a missing key. It returns whether it did.
func (c *Client) CompareAndSet(ctx context.Context, key string, expected, value []byte, options ...WriteOption) (bool, error) {
	condition := http.Header{"If-None-Match": {"*"}}
	if expected != nil {
		condition = http.Header{"If-Match": {etag(expected)}}
	}
	equivalent := Txn{If: []Compare{HasValue(key, expected)}, Then: []Op{Put(key, value)}}
	result, err := c.execute(ctx, request{method: "PUT", path: keyPath("kv", key), body: value, header: condition}, equivalent, options)
	return result.Succeeded, err
}

// Update atomically replaces the value with change(value), and returns the new one. change runs again after a conflict.
func (c *Client) Update(ctx context.Context, key string, change func(old []byte) ([]byte, error)) ([]byte, error) {
	for {
		old, err := c.Get(ctx, key)
		if err != nil {
			return nil, err
		}
		value, err := change(bytes.Clone(old))
		if err != nil {
			return nil, err
		}
		swapped, err := c.CompareAndSet(ctx, key, old, value)
		if err != nil {
			return nil, c.resumable(err, key, value, change)
		}
		if swapped {
			return value, nil
		}
	}
}

// resumable makes the Retry of an unknown outcome finish the update, which starts again if its write met a conflict.
func (c *Client) resumable(err error, key string, value []byte, change func([]byte) ([]byte, error)) error {
	var unknown *UnknownError
	if !errors.As(err, &unknown) || !unknown.CanRetry() {
		return err
	}
	repeat := unknown.repeat
	unknown.repeat = func(ctx context.Context) (Result, error) {
		result, err := repeat(ctx)
		if err != nil {
			return Result{}, c.resumable(err, key, value, change)
		}
		written := value
		if !result.Succeeded {
			if written, err = c.Update(ctx, key, change); err != nil {
				return Result{}, err
			}
		}
		return Result{true, []*Item{{Key: key, Value: written}}}, nil
	}
	return err
}

// Transact executes txn atomically.
func (c *Client) Transact(ctx context.Context, txn Txn, options ...WriteOption) (Result, error) {
	body, err := json.Marshal(txn)
	if err != nil {
		return Result{}, err
	}
	return c.execute(ctx, request{method: "POST", path: txnPath, body: body}, txn, options)
}

// execute sends and records a request that is equivalent to txn, and makes it repeatable.
func (c *Client) execute(ctx context.Context, r request, txn Txn, options []WriteOption) (Result, error) {
	var settings writeSettings
	for _, option := range options {
		option(&settings)
	}
	if err := settings.apply(&r, &txn); err != nil {
		return Result{}, err
	}
	recorded, err := c.record(ctx, txn)
	if err != nil {
		return Result{}, err
	}
	key := settings.idempotencyKey
	isWrite := slices.ContainsFunc(slices.Concat(txn.Then, txn.Else), func(op Op) bool { return op.kind != "get" })
	if isWrite {
		if key == "" {
			key = randomKey()
		} else {
			// The caller's key may belong to a write that has already taken effect.
			recorded.endUnknown()
		}
		if r.header == nil {
			r.header = http.Header{}
		}
		r.header.Set("Idempotency-Key", key)
	}
	// The caller may reuse its buffer before a retry.
	r.body = bytes.Clone(r.body)
	began := time.Now()
	// The monotonic clock stops while the machine is suspended, so the wall clock must agree.
	timeLeft := func() time.Duration { return repeatTime - max(time.Since(began), time.Since(began.Round(0))) }
	var send func(context.Context, bool) (Result, error)
	send = func(ctx context.Context, isRepetition bool) (Result, error) {
		ctx, cancel := context.WithTimeout(ctx, timeLeft())
		defer cancel()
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
			recorded.endFailed(err)
			return Result{}, err
		case rejection != nil:
			// The result must not match *Error, which would prove that nothing was written.
			err = withContext(ctx, errors.New(rejection.Error()))
		}
		unknown := &UnknownError{IdempotencyKey: key, cause: err}
		if timeLeft() > 0 {
			unknown.repeat = func(ctx context.Context) (Result, error) { return send(ctx, true) }
		}
		return Result{}, unknown
	}
	return send(ctx, false)
}

// apply validates the settings, and adds the expiry to a put.
func (s writeSettings) apply(r *request, txn *Txn) error {
	if strings.ContainsFunc(s.idempotencyKey, unicode.IsControl) {
		return &Error{Code: "invalid_request", Detail: fmt.Sprintf("the idempotency key %q has a control character", s.idempotencyKey)}
	}
	query := url.Values{}
	if s.ttl != 0 {
		query.Set("ttl", milliseconds(s.ttl))
	}
	if s.lease != "" {
		query.Set("lease", s.lease)
	}
	if len(query) == 0 {
		return nil
	}
	if r.method != "PUT" {
		return &Error{Code: "invalid_request", Detail: "only Put and CompareAndSet accept a TTL or a lease; in a transaction, use Op.WithTTL or Op.WithLease"}
	}
	r.path += "?" + query.Encode()
	txn.Then[0] = txn.Then[0].WithTTL(s.ttl).WithLease(s.lease)
	return nil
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
