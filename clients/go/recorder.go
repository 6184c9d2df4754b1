package eraft

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"sync"
	"time"
)

// recorder records a client's calls in the kv model, with one operation for each key that a call reads or writes.
type recorder struct {
	history *History
	// known has the keys whose initial value is recorded.
	known sync.Map
	// acknowledged has the start time of each acknowledged write with an idempotency key of the caller.
	acknowledged sync.Map
}

// call holds the pending operations of one call. They stay pending while its outcome is unknown, because it may be repeated.
// A nil call records nothing.
type call struct {
	recorder *recorder
	// isNew is false if the result may be that of an earlier call.
	isNew   func(Result) bool
	mutex   sync.Mutex
	pending map[int64]func(Result) Fields
}

var notExecuted = Fields{"type": "fail", "error": "the transaction took its other branch"}

func (c *Client) record(ctx context.Context, txn Txn) (*call, error) {
	if c.recorder == nil {
		return nil, nil
	}
	ops := slices.Concat(txn.Then, txn.Else)
	for _, op := range ops {
		if err := c.recordInitialValue(ctx, op.key); err != nil {
			return nil, err
		}
	}
	recorded := &call{recorder: c.recorder, pending: map[int64]func(Result) Fields{}}
	for position, op := range ops {
		succeeded := position < len(txn.Then)
		if !succeeded {
			position -= len(txn.Then)
		}
		if err := recorded.invoke(op, succeeded, position, txn); err != nil {
			recorded.endFailed(err)
			return nil, err
		}
	}
	return recorded, nil
}

// recordRepeatable begins a write with the caller's idempotency key. The write may have taken effect before this call, in any process.
func (c *Client) recordRepeatable(ctx context.Context, key string, r request, txn Txn) (*call, error) {
	if c.recorder == nil {
		return nil, nil
	}
	began, identity := time.Now().Round(0), sha256.Sum256(fmt.Appendf(nil, "%q %s %s %s", key, r.method, r.path, r.body))
	if earlier, isKnown := c.recorder.acknowledged.Load(identity); isKnown && began.Sub(earlier.(time.Time)) < repeatTime {
		// The one execution is already recorded.
		return nil, nil
	}
	recorded, err := c.record(ctx, txn)
	if err != nil {
		return nil, err
	}
	var before *Item
	if len(txn.If) == 0 && len(txn.Then) == 1 && txn.Then[0].kind == "put" {
		answer, err := c.send(ctx, readItem(txn.Then[0].key))
		if err != nil {
			recorded.endFailed(err)
			return nil, err
		}
		before = answer.item(txn.Then[0].key)
	}
	recorded.isNew = func(result Result) bool {
		c.recorder.acknowledged.Store(identity, began)
		if before == nil || len(result.Items) == 0 || result.Items[0] == nil {
			return false
		}
		// A put with a later version took effect during this call. Two calls may both record it, which changes no value.
		return result.Items[0].Version > before.Version
	}
	return recorded, nil
}

func (c *Client) recordInitialValue(ctx context.Context, key string) error {
	if _, isKnown := c.recorder.known.Load(key); isKnown {
		return nil
	}
	history := c.recorder.history
	process, err := history.invoke(Fields{"f": "get", "key": []byte(key)})
	if err != nil {
		return err
	}
	answer, err := c.send(ctx, readItem(key))
	if err != nil {
		history.complete(process, Fields{"type": "fail", "error": err.Error()})
		return err
	}
	item, f := answer.item(key), "get"
	if item != nil && (item.Lease != "" || item.TTL != 0) {
		f = "get-expiring"
	}
	history.complete(process, valueRead(item), Fields{"f": f})
	c.recorder.known.Store(key, true)
	return nil
}

func (c *call) invoke(op Op, succeeded bool, position int, txn Txn) error {
	swap, f := swapCondition(txn), op.kind
	if swap != nil {
		f = "cas"
	}
	if op.kind == "put" && (op.lease != "" || op.ttl != 0) {
		f += "-expiring"
	}
	fields := Fields{"f": f, "key": []byte(op.key)}
	if op.value != nil {
		fields["value"] = op.value
	}
	process, err := c.recorder.history.invoke(fields, swap)
	if err != nil {
		return err
	}
	c.pending[process] = func(result Result) Fields {
		switch {
		case swap != nil && (result.Succeeded || len(txn.If) == 1):
			return Fields{"type": "ok", "swapped": result.Succeeded}
		case result.Succeeded != succeeded:
			return notExecuted
		case op.kind == "get":
			return valueRead(result.Items[position])
		case op.kind == "delete":
			return Fields{"type": "ok", "deleted": result.Items[position] != nil}
		}
		return Fields{"type": "ok"}
	}
	return nil
}

func (c *call) end(result Result) {
	if c != nil && c.isNew != nil && !c.isNew(result) {
		c.endUnknown()
	}
	c.completeAll(func(completion func(Result) Fields) Fields { return completion(result) })
}

func (c *call) endFailed(err error) {
	c.completeAll(func(func(Result) Fields) Fields { return Fields{"type": "fail", "error": err.Error()} })
}

func (c *call) endUnknown() {
	c.completeAll(func(func(Result) Fields) Fields { return Fields{"type": "info"} })
}

func (c *call) completeAll(fields func(completion func(Result) Fields) Fields) {
	if c == nil {
		return
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for process, completion := range c.pending {
		c.recorder.history.complete(process, fields(completion))
	}
	clear(c.pending)
}

func valueRead(item *Item) Fields {
	if item == nil {
		return Fields{"type": "ok", "value": nil}
	}
	return Fields{"type": "ok", "value": item.Value}
}

// swapCondition returns the expected value of a cas, if the transaction is one.
func swapCondition(txn Txn) Fields {
	if len(txn.If) == 0 || len(txn.Then) != 1 || len(txn.Else) != 0 || txn.Then[0].kind != "put" || txn.Then[0].key != txn.If[0].key {
		return nil
	}
	switch operand := txn.If[0].operand.(type) {
	case []byte:
		return Fields{"expected": operand}
	case bool:
		if !operand {
			return Fields{"expected": nil}
		}
	}
	return nil
}
