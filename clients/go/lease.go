package eraft

import (
	"context"
	"net/url"
	"sync/atomic"
	"time"
)

// A lease's goroutine notices a suspension of the machine within this time.
const wakeTime = 250 * time.Millisecond

// Lease is renewed in the background until it is released or lost.
type Lease struct {
	ID     string
	client *Client
	ttl    time.Duration
	ctx    context.Context
	cancel context.CancelCauseFunc
	// turn is the address of the last renewal that succeeded.
	turn atomic.Pointer[node]
	// renewedAt is the time at which that renewal was sent.
	renewedAt atomic.Pointer[moment]
	held      atomic.Pointer[Item]
}

// Lease grants a lease that ends once it has not been renewed for ttl. ctx limits only the grant.
func (c *Client) Lease(ctx context.Context, ttl time.Duration) (*Lease, error) {
	return c.grant(ctx, ttl, url.Values{})
}

// Renew renews any lease once. The error has the code "lease_not_found" if the lease has ended.
func (c *Client) Renew(ctx context.Context, id string) error {
	_, err := c.renew(id, func(r request) (reply, error) { return c.send(ctx, r) })
	return err
}

func (c *Client) renew(id string, send func(request) (reply, error)) (reply, error) {
	answer, _, err := c.promise(Fields{"f": "renew", "lease": id}, func() (reply, error) {
		return send(request{method: "POST", path: keyPath("leases", id) + "/renew"})
	})
	return answer, err
}

// promise records a grant or a renewal, and returns its reply and the ID of the lease.
func (c *Client) promise(recorded Fields, send func() (reply, error)) (answer reply, id string, err error) {
	var promised struct {
		Lease string
		TTLMs int64 `json:"ttl_ms"`
	}
	err = c.recordLease(recorded, func() (_ Fields, err error) {
		if answer, err = send(); err == nil {
			err = answer.decode(&promised)
		}
		return Fields{"lease": promised.Lease, "ttl_ms": promised.TTLMs}, err
	})
	return answer, promised.Lease, err
}

// Revoke ends any lease and deletes its keys.
func (c *Client) Revoke(ctx context.Context, id string) error {
	return c.revoke(ctx, c.cluster.current.Load(), id)
}

func (c *Client) revoke(ctx context.Context, turn *node, id string) error {
	return c.recordLease(Fields{"f": "revoke", "lease": id}, func() (Fields, error) {
		_, err := c.sendFrom(ctx, &turn, request{method: "DELETE", path: keyPath("leases", id)})
		return nil, err
	})
}

func (c *Client) grant(ctx context.Context, ttl time.Duration, query url.Values) (*Lease, error) {
	query.Set("ttl", milliseconds(ttl))
	answer, id, err := c.promise(Fields{"f": "grant"}, func() (reply, error) {
		return c.send(ctx, request{method: "POST", path: "/v1/leases?" + query.Encode()})
	})
	if err != nil {
		return nil, err
	}
	l := &Lease{ID: id, client: c, ttl: ttl.Truncate(time.Millisecond)}
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	l.turn.Store(c.cluster.current.Load())
	l.renewedAt.Store(&answer.sent)
	go l.keep()
	return l, nil
}

// Context is canceled before the lease can expire, with the cause ErrLost, and by Release. A pause of this process can outdate
// its state at any moment.
func (l *Lease) Context() context.Context {
	if l.timeLeft() <= 0 {
		l.cancel(ErrLost)
	}
	return l.ctx
}

// Release ends the lease and deletes its keys. If the cluster is unreachable, it gives up when the lease expires anyway.
func (l *Lease) Release() {
	l.release(max(l.timeLeft(), firstAttemptTime))
}

func (l *Lease) release(timeout time.Duration) {
	l.cancel(nil)
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_ = l.client.revoke(ctx, l.turn.Load(), l.ID)
}

// timeLeft returns the time for which the lease is still trusted. A tenth of the time to live is a margin for clock drift.
func (l *Lease) timeLeft() time.Duration {
	return l.ttl/10*9 - l.renewedAt.Load().age()
}

type renewal struct {
	turn *node
	sent moment
}

// keep renews the lease. A renewal that is late stays in flight while the next address is tried, so neither a hung node nor a slow
// one uses up the time to live.
func (l *Lease) keep() {
	renewed := make(chan renewal)
	// late is the node of the latest renewal, unless that has succeeded.
	var late *node
	for from, pause := *l.renewedAt.Load(), l.ttl/5; ; {
		var done renewal
		select {
		case <-l.ctx.Done():
			return
		case done = <-renewed:
		// A timer does not count the time for which the machine is suspended.
		case <-time.After(min(pause-from.age(), l.timeLeft(), wakeTime)):
		}
		switch {
		case l.timeLeft() <= 0:
			l.cancel(ErrLost)
		case done.sent.time.After(l.renewedAt.Load().time):
			from, pause, late = done.sent, l.ttl/5, nil
			l.turn.Store(done.turn)
			l.renewedAt.Store(&done.sent)
		case from.age() >= pause:
			turn := l.turn.Load()
			if late != nil {
				// The idle connections may be as dead as that of the late renewal.
				late.transport.CloseIdleConnections()
				turn = l.client.cluster.afterFailure(late)
			}
			go l.renew(turn, renewed)
			from, pause, late = now(), min(l.ttl/20, firstAttemptTime), turn
		}
	}
}

func (l *Lease) renew(turn *node, renewed chan<- renewal) {
	answer, err := l.client.renew(l.ID, func(r request) (reply, error) { return l.client.attempt(l.ctx, turn, attemptTimeMax, r) })
	if hasCode(err, "lease_not_found") {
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
		if answer, err := l.client.attempt(l.ctx, turn, attemptTimeMax, readItem(held.Key)); err == nil {
			if item := answer.item(held.Key); item == nil || item.Created != held.Created {
				l.cancel(ErrLost)
			}
		}
	}
}
