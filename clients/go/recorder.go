package eraft

import (
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"sync"
)

// recorder records a client's requests and replies as they are. The checker works out what they promise.
type recorder struct {
	history *History
	// known has the keys whose first read is recorded.
	known sync.Map
}

// call is a recorded request. It stays pending while its outcome is unknown, because it may be repeated. A nil call records nothing.
type call struct {
	history *History
	process int64
	// Each retry of a call gets its result, but only the first completes it.
	once sync.Once
}

func (c *Client) invoke(request Fields) (*call, error) {
	if c.recorder == nil {
		return nil, nil
	}
	process, err := c.recorder.history.invoke(request)
	if err != nil {
		return nil, err
	}
	return &call{history: c.recorder.history, process: process}, nil
}

// record begins a transaction. idempotencyKey is empty for a read, and isFresh is false if the caller has chosen it.
func (c *Client) record(ctx context.Context, txn Txn, idempotencyKey string, isFresh, isPlain bool) (*call, error) {
	if c.recorder == nil {
		return nil, nil
	}
	if put := slices.IndexFunc(txn.Then, func(op Op) bool { return op.kind == "put" }); put >= 0 && !isFresh {
		// A put with a higher version than this read's cannot be a repetition from before the recording.
		c.recorder.known.Delete(txn.Then[put].key)
	}
	var keys []string
	for _, compare := range txn.If {
		keys = append(keys, compare.key)
	}
	for _, op := range slices.Concat(txn.Then, txn.Else) {
		keys = append(keys, op.key)
	}
	for _, key := range keys {
		if err := c.readFirst(ctx, key); err != nil {
			return nil, err
		}
	}
	request := txn.recorded()
	if idempotencyKey != "" {
		request["idempotency_key"], request["fresh"] = idempotencyKey, isFresh
	}
	if isPlain && idempotencyKey != "" {
		request["plain"] = true
	}
	return c.invoke(request)
}

// readFirst records the state of a key that this client has not used before.
func (c *Client) readFirst(ctx context.Context, key string) error {
	if c.recorder == nil {
		return nil
	}
	if _, isKnown := c.recorder.known.Load(key); isKnown {
		return nil
	}
	recorded, err := c.invoke(Txn{Then: []Op{Get(key)}}.recorded())
	if err != nil {
		return err
	}
	answer, err := c.send(ctx, readItem(key))
	if err != nil {
		recorded.fail(err)
		return err
	}
	recorded.end(Result{true, []*Item{answer.item(key)}})
	c.recorder.known.Store(key, true)
	return nil
}

// recordLease records a call that concerns a lease, with the result that run returns. These requests have no idempotency key, so
// a rejection may follow an attempt that took effect.
func (c *Client) recordLease(request Fields, run func() (Fields, error)) error {
	recorded, err := c.invoke(request)
	if err != nil {
		return err
	}
	result, err := run()
	switch {
	case err == nil:
		recorded.complete(Fields{"type": "ok"}, result)
	case hasCode(err, "lease_not_found"):
		recorded.fail(err)
	default:
		recorded.complete(Fields{"type": "info", "error": err.Error()})
	}
	return err
}

func (txn Txn) recorded() Fields {
	parts := map[string][]Fields{}
	for _, compare := range txn.If {
		field, operand := compare.field, compare.operand
		if value, isValue := operand.([]byte); isValue {
			field, operand = "value", text(value)
		}
		parts["compare"] = append(parts["compare"], Fields{"key": text([]byte(compare.key)), field: operand})
	}
	for name, branch := range map[string][]Op{"then": txn.Then, "else": txn.Else} {
		for _, op := range branch {
			fields := Fields{"op": op.kind, "key": text([]byte(op.key)), "value": text(op.value)}
			fields["lease"], fields["ttl_ms"], fields["keep_ttl"] = op.lease, op.ttl.Milliseconds(), op.keepsTTL
			parts[name] = append(parts[name], withoutUnset(fields))
		}
	}
	request := Fields{"f": "transact"}
	for name, part := range parts {
		request[name] = part
	}
	return request
}

func (c *call) end(result Result) {
	if c == nil {
		return
	}
	results := make([]Fields, len(result.Items))
	for position, item := range result.Items {
		if item != nil {
			fields := Fields{"value": text(item.Value), "version": item.Version, "created": item.Created}
			fields["lease"], fields["ttl_ms"] = item.Lease, item.TTL.Milliseconds()
			results[position] = withoutUnset(fields)
		}
	}
	c.complete(Fields{"type": "ok", "succeeded": result.Succeeded, "results": results})
}

func (c *call) fail(err error) {
	fields := Fields{"type": "fail", "error": err.Error()}
	if rejection := new(Error); errors.As(err, &rejection) {
		fields["code"] = rejection.Code
	}
	c.complete(fields)
}

func (c *call) complete(fields ...Fields) {
	if c != nil {
		c.once.Do(func() { c.history.complete(c.process, fields...) })
	}
}

// withoutUnset removes the fields that have their zero value. An empty key or value is not unset.
func withoutUnset(fields Fields) Fields {
	maps.DeleteFunc(fields, func(name string, it any) bool {
		return it == nil || name != "key" && name != "value" && reflect.ValueOf(it).IsZero()
	})
	return fields
}
