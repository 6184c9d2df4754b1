package eraft

import (
	"context"
	"errors"
	"net/url"
	"sync/atomic"
	"time"
)

// Lease is renewed in the background until it is released or lost.
type Lease struct {
	ID     string
	client *Client
	ttl    time.Duration
	ctx    context.Context
	cancel context.CancelCauseFunc
	// turn is the address of the last renewal that succeeded.
	turn       atomic.Int64
	validUntil atomic.Pointer[time.Time]
	held       atomic.Pointer[Item]
}

// Lease grants a lease that ends once it has not been renewed for ttl. ctx limits only the grant.
func (c *Client) Lease(ctx context.Context, ttl time.Duration) (*Lease, error) {
	return c.grant(ctx, ttl, url.Values{})
}

// Revoke ends any lease and deletes its keys.
func (c *Client) Revoke(ctx context.Context, id string) error {
	_, err := c.send(ctx, request{method: "DELETE", path: keyPath("leases", id)})
	return err
}

func (c *Client) grant(ctx context.Context, ttl time.Duration, query url.Values) (*Lease, error) {
	query.Set("ttl", milliseconds(ttl))
	answer, err := c.send(ctx, request{method: "POST", path: "/v1/leases?" + query.Encode()})
	var granted struct{ Lease string }
	if err == nil {
		err = answer.decode(&granted)
	}
	if err != nil {
		return nil, err
	}
	l := &Lease{ID: granted.Lease, client: c, ttl: ttl.Truncate(time.Millisecond)}
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	l.turn.Store(c.turn.Load())
	l.extend(answer.sent)
	go l.keep(answer.sent)
	return l, nil
}

// Context is canceled before the lease can expire, with the cause ErrLost, and by Release. A pause of this process can outdate
// its state at any moment.
func (l *Lease) Context() context.Context {
	return l.ctx
}

// Release ends the lease and deletes its keys. If the cluster is unreachable, it gives up when the lease expires anyway.
func (l *Lease) Release() {
	l.release(max(time.Until(*l.validUntil.Load()), firstAttemptTime))
}

func (l *Lease) release(timeout time.Duration) {
	l.cancel(nil)
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	turn := l.turn.Load()
	_, _ = l.client.sendFrom(ctx, &turn, request{method: "DELETE", path: keyPath("leases", l.ID)})
}

// extend trusts a request that was sent at the given time. A tenth of the time to live is a margin for clock drift.
func (l *Lease) extend(sent time.Time) {
	validUntil := sent.Add(l.ttl / 10 * 9)
	l.validUntil.Store(&validUntil)
}

type renewal struct {
	turn int64
	sent time.Time
}

// keep renews the lease. A renewal that is late stays in flight while the next address is tried, so neither a hung node nor a slow
// one uses up the time to live.
func (l *Lease) keep(latest time.Time) {
	renewed := make(chan renewal)
	turn, due := l.turn.Load(), latest.Add(l.ttl/5)
	for {
		validUntil := *l.validUntil.Load()
		var done renewal
		select {
		case <-l.ctx.Done():
			return
		case done = <-renewed:
		case <-time.After(min(time.Until(due), time.Until(validUntil))):
		}
		switch now := time.Now(); {
		case !now.Before(validUntil):
			l.cancel(ErrLost)
		case done.sent.After(latest):
			turn, latest, due = done.turn, done.sent, done.sent.Add(l.ttl/5)
			l.turn.Store(turn)
			l.extend(latest)
		case !now.Before(due):
			go l.renew(turn, renewed)
			turn, due = turn+1, now.Add(min(l.ttl/20, firstAttemptTime))
		}
	}
}

func (l *Lease) renew(turn int64, renewed chan<- renewal) {
	node := l.client.node(turn)
	answer, err := l.client.attempt(l.ctx, node, attemptTimeMax, request{method: "POST", path: keyPath("leases", l.ID) + "/renew"})
	var rejection *Error
	if errors.As(err, &rejection) && rejection.Code == "lease_not_found" {
		l.cancel(ErrLost)
	}
	if err != nil {
		return
	}
	select {
	case renewed <- renewal{turn, answer.sent}:
	case <-l.ctx.Done():
	}
	// A lock's key can be deleted while its lease lives.
	if held := l.held.Load(); held != nil {
		if answer, err := l.client.attempt(l.ctx, node, attemptTimeMax, readItem(held.Key)); err == nil {
			if item := answer.item(held.Key); item == nil || item.Created != held.Created {
				l.cancel(ErrLost)
			}
		}
	}
}
