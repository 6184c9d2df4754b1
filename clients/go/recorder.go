package eraft

import (
	"context"
	"slices"
	"sync"
)

// recorder records a client's calls in the kv model, with one operation for each key that a call reads or writes.
type recorder struct {
	history *History
	// known has the keys whose initial value is recorded.
	known sync.Map
}

// call holds the pending operations of one call. They stay pending while its outcome is unknown, because it may be repeated.
// A nil call records nothing.
type call struct {
	history *History
	mutex   sync.Mutex
	pending map[int64]func(Result) Fields
}

var (
	mayExpire   = Fields{"type": "info", "error": "the key may expire"}
	notExecuted = Fields{"type": "fail", "error": "the transaction took its other branch"}
)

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
	recorded := &call{history: c.recorder.history, pending: map[int64]func(Result) Fields{}}
	for position, op := range ops {
		succeeded := position < len(txn.Then)
		if !succeeded {
			position -= len(txn.Then)
		}
		if err := recorded.invoke(op, succeeded, position, swapCondition(txn)); err != nil {
			recorded.endFailed(err)
			return nil, err
		}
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
	item := answer.item(key)
	history.complete(process, valueRead(item))
	if item != nil && (item.Lease != "" || item.TTL != 0) {
		if process, err = history.invoke(Fields{"f": "delete", "key": []byte(key)}); err != nil {
			return err
		}
		history.complete(process, mayExpire)
	}
	c.recorder.known.Store(key, true)
	return nil
}

func (c *call) invoke(op Op, succeeded bool, position int, swap Fields) error {
	fields := Fields{"f": op.kind, "key": []byte(op.key)}
	if op.value != nil {
		fields["value"] = op.value
	}
	process, err := c.history.invoke(fields, swap)
	if err != nil {
		return err
	}
	c.pending[process] = func(result Result) Fields {
		switch {
		case swap != nil:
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
	if op.lease == "" && op.ttl == 0 {
		return nil
	}
	// The model has no expiry, but a delete with an unknown outcome can also take effect at any later time.
	if process, err = c.history.invoke(Fields{"f": "delete", "key": []byte(op.key)}); err != nil {
		return err
	}
	c.pending[process] = func(result Result) Fields {
		if result.Succeeded != succeeded {
			return notExecuted
		}
		return mayExpire
	}
	return nil
}

func (c *call) end(result Result) {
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
		c.history.complete(process, fields(completion))
	}
	clear(c.pending)
}

func valueRead(item *Item) Fields {
	if item == nil {
		return Fields{"type": "ok", "value": nil}
	}
	return Fields{"type": "ok", "value": item.Value}
}

// swapCondition returns the fields that turn the put into a cas, if the transaction is one.
func swapCondition(txn Txn) Fields {
	if len(txn.If) != 1 || len(txn.Then) != 1 || len(txn.Else) != 0 || txn.Then[0].kind != "put" || txn.Then[0].key != txn.If[0].key {
		return nil
	}
	switch operand := txn.If[0].operand.(type) {
	case []byte:
		return Fields{"f": "cas", "expected": operand}
	case bool:
		if !operand {
			return Fields{"f": "cas", "expected": nil}
		}
	}
	return nil
}
