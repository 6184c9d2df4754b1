// Package eraft is a client for the HTTP API of the eraft key-value store.
//
// Failed requests are retried at the next address, and each write takes effect at most once. A [Client] is safe for concurrent use.
package eraft

import (
	"context"
	"crypto/tls"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"time"
)

// Client sends requests to a cluster.
type Client struct {
	*state
}

type state struct {
	cluster   cluster
	tls       func() *tls.Config
	retryTime time.Duration
	recorder  *recorder
	deadlines deadlines
	period    atomic.Pointer[period]
}

// period is the time until the next call of Close.
type period struct {
	ctx context.Context
	end context.CancelFunc
}

// Option is a setting of a [Client].
type Option func(*Client) error

// New returns a client for the comma-separated HOST:PORT of several nodes, or for that of a load balancer. It connects on demand.
// A client that reaches a node at its advertised address also learns the other members' addresses.
func New(addresses string, options ...Option) (*Client, error) {
	c := &Client{&state{retryTime: time.Minute}}
	c.beginPeriod()
	for _, address := range strings.Split(addresses, ",") {
		if address = strings.TrimSpace(address); !isAddress(address) {
			return nil, fmt.Errorf("eraft: %q is not a valid address; expected HOST:PORT, such as 127.0.0.1:5001", address)
		}
		c.cluster.given = append(c.cluster.given, c.newNode(address, false))
	}
	c.cluster.current.Store(c.cluster.given[0])
	for _, option := range options {
		if err := option(c); err != nil {
			return nil, err
		}
	}
	// The goroutine that follows the members holds only the state, and ends once the handle is unreachable.
	handle := &Client{c.state}
	runtime.SetFinalizer(handle, func(c *Client) { c.cluster.isAbandoned.Store(true) })
	return handle, nil
}

// Addresses returns the given addresses, and then the learned ones.
func (c *Client) Addresses() (addresses []string) {
	for _, n := range c.cluster.nodes() {
		addresses = append(addresses, n.address)
	}
	return addresses
}

// Close ends all waits, watches, mirrors and waiters for locks as if their contexts were canceled, and closes the idle connections.
// Held leases and locks last until they are released. The client stays usable.
func (c *Client) Close() {
	c.beginPeriod().end()
	for _, n := range c.cluster.nodes() {
		n.transport.CloseIdleConnections()
	}
}

// beginPeriod returns the previous period.
func (s *state) beginPeriod() *period {
	ctx, end := context.WithCancel(context.Background())
	return s.period.Swap(&period{ctx, end})
}

// untilClosed returns a context that Close also cancels.
func (s *state) untilClosed(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(s.period.Load().ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// WithRetryTime sets the time for which a call is retried, unless its context ends earlier. The default is a minute.
func WithRetryTime(limit time.Duration) Option {
	return func(c *Client) error {
		c.retryTime = limit
		return nil
	}
}

// WithHistory appends the client's operations to the file at path, for eraft-check.
func WithHistory(path string) Option {
	return func(c *Client) error {
		history, err := OpenHistory(path, "kv", Fields{"calls": true})
		c.recorder = &recorder{history: history}
		return err
	}
}
