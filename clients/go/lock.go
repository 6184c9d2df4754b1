package eraft

import (
	"context"
	"log/slog"
	"net/url"
	"time"
)

// Lock is a key under a lease. The holder must stop when its Context ends, and must call Release.
type Lock struct {
	*Lease
	// Token is the fencing token for other systems. It is higher for each new holder.
	Token uint64
	// Guard is the condition for transactions that need the lock.
	Guard Compare
}

// Lock waits in the queue of key, through any outage, and then holds the key with value. ctx limits only the wait. Use a ttl of
// at least 10 s.
func (c *Client) Lock(ctx context.Context, key string, value []byte, ttl time.Duration) (*Lock, error) {
	ctx, cancel := c.untilClosed(ctx)
	defer cancel()
	for {
		lease, err := c.grant(ctx, ttl, url.Values{"key": {key}})
		if err == nil {
			var token uint64
			if token, err = c.acquire(ctx, key, value, lease); err == nil {
				lease.held.Store(&Item{Key: key, Created: token})
				return &Lock{lease, token, CreatedAt(key, token)}, nil
			}
			// A waiter that has given up keeps to its deadline.
			lease.release(firstAttemptTime)
		}
		if ctx.Err() != nil {
			return nil, withContext(ctx, err)
		}
		if isFinal(err, "lease_not_found") {
			return nil, err
		}
		slog.WarnContext(ctx, "eraft: still waiting for the lock", "key", key, "error", err)
		sleep(ctx, 100*time.Millisecond)
	}
}

func (c *Client) acquire(ctx context.Context, key string, value []byte, lease *Lease) (token uint64, err error) {
	if err = c.readFirst(ctx, key); err != nil {
		return 0, err
	}
	// The cluster also hands the lock over between two polls, so one recorded call spans them all.
	err = c.recordLease(Fields{"f": "lock", "key": []byte(key), "value": present(value), "lease": lease.ID}, func() (_ Fields, err error) {
		token, err = c.awaitToken(ctx, key, value, lease)
		return Fields{"token": token}, err
	})
	if err == nil && lease.Context().Err() != nil {
		return 0, ErrLost
	}
	return token, err
}

func (c *Client) awaitToken(ctx context.Context, key string, value []byte, lease *Lease) (uint64, error) {
	// The first request does not wait, so that a hung node is left as early as by any other call.
	for turn, wait := c.cluster.current.Load(), time.Duration(0); ; wait = c.pollTime() {
		query := url.Values{"lease": {lease.ID}, "wait": {milliseconds(wait)}}
		r := request{method: "POST", path: keyPath("locks", key) + "?" + query.Encode(), body: value, wait: wait}
		answer, err := c.sendFrom(ctx, &turn, r)
		var state struct{ Token uint64 }
		if err == nil {
			err = answer.decode(&state)
		}
		switch {
		case err != nil:
			return 0, err
		case state.Token != 0:
			return state.Token, nil
		case lease.Context().Err() != nil:
			return 0, ErrLost
		case wait > 0:
			turn = c.cluster.afterPoll(turn)
		}
	}
}
