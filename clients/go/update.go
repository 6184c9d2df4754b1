package eraft

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"time"
)

// Update atomically replaces the value with change(value), and returns the new one. change runs again after a conflict. The key
// keeps its deadline, unless WithTTL or WithLease is given. The error has the code "condition_failed" if the key has a lease that
// WithLease does not name, or loses that lease during the call.
func (c *Client) Update(ctx context.Context, key string, change func(old []byte) ([]byte, error), options ...WriteOption) ([]byte, error) {
	u := &update{client: c, key: key, change: change, settings: settingsOf(options)}
	if u.settings.idempotencyKey != nil {
		return nil, invalid("Update accepts no idempotency key, because it may send several writes; use CompareAndSet")
	}
	result, err := u.run(ctx)
	if err != nil {
		return nil, err
	}
	return result.Items[0].Value, nil
}

// update is the progress of one Update. All its errors continue from here, so a new write starts only once the last one had no effect.
type update struct {
	client   *Client
	key      string
	change   func([]byte) ([]byte, error)
	settings writeSettings
	mutex    sync.Mutex
	write    func(context.Context) (Result, error)
	value    []byte
	isDone   bool
	hadLease bool
	// keepsTTL is true if the pending write has keep_ttl, and cannotKeepTTL once such a write was rejected.
	keepsTTL, cannotKeepTTL bool
	deadline                *deadline
}

func (u *update) run(ctx context.Context) (Result, error) {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	for !u.isDone {
		if u.write == nil {
			if err := u.prepare(ctx); err != nil {
				return Result{}, err
			}
		}
		result, err := u.write(ctx)
		var unknown *UnknownError
		if errors.As(err, &unknown) {
			if unknown.CanRetry() {
				unknown.repeat = u.run
			}
			return Result{}, err
		}
		u.write, u.isDone = nil, result.Succeeded
		switch {
		case u.keepsTTL && lacksKeepTTL(err):
			u.cannotKeepTTL = true
			u.client.deadlines.noteSupport(false)
		case u.hadLease && hasCode(err, "lease_not_found"):
			return Result{}, u.leaseLost()
		case err != nil:
			return Result{}, err
		case u.deadline != nil && result.Succeeded && result.Items[0] != nil:
			u.deadline.version = result.Items[0].Version
			u.client.deadlines.remember(u.key, *u.deadline)
		}
	}
	return Result{true, []*Item{{Key: u.key, Value: u.value}}}, nil
}

// lacksKeepTTL also recognizes release 0.1.8, which rejects the parameter as unknown.
func lacksKeepTTL(err error) bool {
	return hasCode(err, "invalid_request", "upgrade_required")
}

// askForSupport sends keep_ttl with conditions that contradict each other. A real write's rejection can follow a lost reply, and
// then proves nothing.
func (u *update) askForSupport(ctx context.Context) error {
	r := request{method: "PUT", path: keyPath("kv", u.key) + "?keep_ttl=true&if_version=0", header: http.Header{"If-Match": {"*"}}}
	_, err := u.client.send(ctx, r)
	if err != nil && !lacksKeepTTL(err) {
		return err
	}
	u.client.deadlines.noteSupport(err == nil)
	return nil
}

func (u *update) checkLease(found string) error {
	isOwn := u.settings.lease != nil && *u.settings.lease == found
	if u.hadLease && !isOwn {
		return u.leaseLost()
	}
	if found != "" && !isOwn {
		detail := fmt.Sprintf("cannot update %q: the key has a lease, and the call does not name it; its holder must pass eraft.WithLease", u.key)
		return &Error{Code: "condition_failed", Detail: detail}
	}
	u.hadLease = found != ""
	return nil
}

func (u *update) leaseLost() error {
	detail := fmt.Sprintf("cannot update %q: the key no longer has its lease %s; acquire or register it again", u.key, *u.settings.lease)
	return &Error{Code: "condition_failed", Detail: detail}
}

func (u *update) prepare(ctx context.Context) error {
	deadlines, settings, sent := &u.client.deadlines, u.settings, time.Now()
	old, err := u.client.GetItem(ctx, u.key)
	if err != nil {
		return err
	}
	received := time.Now()
	deadlines.noteRead(received.Sub(sent))
	if old == nil {
		old = &Item{}
	}
	if err := u.checkLease(old.Lease); err != nil {
		return err
	}
	u.deadline = nil
	switch isKept, isKnown := deadlines.support(); {
	case old.TTL == 0 || settings.ttl != nil || settings.lease != nil:
	case !isKnown:
		if err := u.askForSupport(ctx); err != nil {
			return err
		}
		return u.prepare(ctx)
	case isKept && !u.cannotKeepTTL:
		settings.keepsTTL = true
	default:
		u.deadline = deadlines.of(old, sent, received)
	}
	u.keepsTTL = settings.keepsTTL
	if u.value, err = u.change(bytes.Clone(old.Value)); err != nil {
		return err
	}
	if u.deadline != nil {
		remaining := max(time.Millisecond, time.Until(u.deadline.at).Round(time.Millisecond))
		settings.ttl = &remaining
	}
	r, equivalent := swap(u.key, old.Value, u.value)
	if old.Value != nil {
		// An equal value may belong to another holder's lease, so the version is compared too.
		r.addParameter("if_version", strconv.FormatUint(old.Version, 10))
		equivalent.If = append(equivalent.If, HasVersion(u.key, old.Version))
	}
	u.write, err = u.client.prepare(ctx, r, equivalent, settings)
	return err
}
