package eraft

import (
	"encoding/json"
	"time"
)

// Item is the state of a key. Only a read returns its value.
type Item struct {
	Key   string
	Value []byte
	// Version rises with every write. Created is the version of the write that created the key.
	Version, Created uint64
	Lease            string
	TTL              time.Duration
}

// Event is a write under a watched prefix. Value is nil if the key was deleted or has expired.
type Event struct {
	Key     string
	Value   []byte
	Version uint64
}

// Compare is a condition of a transaction.
type Compare struct {
	key, field string
	operand    any
}

// HasVersion holds if the key has this version. A missing key has the version 0.
func HasVersion(key string, version uint64) Compare { return Compare{key, "version", version} }

// CreatedAt holds if the key was created at this version.
func CreatedAt(key string, version uint64) Compare { return Compare{key, "created", version} }

// HasValue holds if the key has this value, where nil is a missing key.
func HasValue(key string, value []byte) Compare {
	if value == nil {
		return Exists(key, false)
	}
	return Compare{key, "value_base64", value}
}

// Exists holds if the key's existence is as given.
func Exists(key string, exists bool) Compare { return Compare{key, "exists", exists} }

// MarshalJSON encodes the condition for the HTTP API.
func (c Compare) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string]any{"key_base64": []byte(c.key), c.field: c.operand})
}

// Op is an operation of a transaction.
type Op struct {
	kind, key string
	value     []byte
	lease     string
	ttl       time.Duration
	// keepsTTL is only recorded. The request has it as a parameter.
	keepsTTL bool
	// invalid is the error of a setting, which the call returns.
	invalid error
}

// Get reads a key.
func Get(key string) Op { return Op{kind: "get", key: key} }

// Put sets a key.
func Put(key string, value []byte) Op { return Op{kind: "put", key: key, value: present(value)} }

// Append appends to a key, and creates it if it is missing.
func Append(key string, value []byte) Op { return Op{kind: "append", key: key, value: present(value)} }

// Delete deletes a key.
func Delete(key string) Op { return Op{kind: "delete", key: key} }

// WithTTL returns a put whose key is deleted after ttl.
func (o Op) WithTTL(ttl time.Duration) Op {
	o.ttl = ttl
	if ttl < time.Millisecond {
		o.invalid = invalid("the TTL %v is less than 1 ms; leave out WithTTL for a key that never expires", ttl)
	}
	return o
}

// WithLease returns a put whose key is deleted when the lease ends.
func (o Op) WithLease(id string) Op {
	o.lease = id
	if id == "" {
		o.invalid = invalid("the lease ID is empty; leave out WithLease for a key without a lease")
	}
	return o
}

// MarshalJSON encodes the operation for the HTTP API.
func (o Op) MarshalJSON() ([]byte, error) {
	fields := map[string]any{"op": o.kind, "key_base64": []byte(o.key)}
	if o.value != nil {
		fields["value_base64"] = o.value
	}
	if o.lease != "" {
		fields["lease"] = o.lease
	}
	if o.ttl != 0 {
		fields["ttl_ms"] = o.ttl.Milliseconds()
	}
	return json.Marshal(fields)
}

// Txn executes Then if all conditions of If hold, and Else otherwise.
type Txn struct {
	If   []Compare `json:"compare,omitempty"`
	Then []Op      `json:"then,omitempty"`
	Else []Op      `json:"else,omitempty"`
}

// Result is the outcome of a transaction.
type Result struct {
	Succeeded bool
	// Items has the key of each executed operation, or nil if the key did not exist.
	Items []*Item
}

// entry is an item or an event in the JSON of the HTTP API.
type entry struct {
	Key, Value, Lease string
	KeyBase64         []byte `json:"key_base64"`
	ValueBase64       []byte `json:"value_base64"`
	Version, Created  uint64
	TTLMs             int64 `json:"ttl_ms"`
	Deleted           bool
}

func (e *entry) item() *Item {
	if e == nil {
		return nil
	}
	value := present(append(e.ValueBase64, e.Value...))
	return &Item{e.Key + string(e.KeyBase64), value, e.Version, e.Created, e.Lease, time.Duration(e.TTLMs) * time.Millisecond}
}

// present turns nil into an empty value, because nil stands for a missing key.
func present(value []byte) []byte {
	if value == nil {
		return []byte{}
	}
	return value
}
