package eraft

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
)

const (
	// A node that is silent is left after this time. Each timeout doubles the next attempt's, in case the cluster is only slow.
	firstAttemptTime = 2 * time.Second
	// Longer than a node's own request timeout, so that the node can report the outcome.
	attemptTimeMax = 15 * time.Second
	// Longer than a partitioned node needs to notice its isolation.
	pollTime = 30 * time.Second
	// With several addresses, short polls take turns instead, so that a hung or partitioned node delays an event only briefly.
	turnTime = 3 * time.Second
	// A node rejects a longer path while the client is still sending it, and net/http can then lose the reply.
	pathBytesMax = 65534
	// Even a node without a cluster answers a request for this path, so the reply must not decide the client's cluster.
	probePath = "/v1/"
)

type request struct {
	method, path string
	body         []byte
	header       http.Header
	// wait is the time for which the server may hold the request.
	wait time.Duration
	// began is the time at which a write was created.
	began *moment
}

func (r request) isTooOld() bool {
	return r.began != nil && r.began.age() >= repeatTime
}

type reply struct {
	status int
	header http.Header
	body   []byte
	sent   moment
}

func (r reply) isSuccess() bool {
	return r.status == http.StatusOK || r.status == http.StatusNoContent || r.status == http.StatusNotModified
}

func (r reply) decode(into any) error {
	if err := json.Unmarshal(r.body, into); err != nil {
		return fmt.Errorf("eraft: the reply is not from eraft: %w", err)
	}
	return nil
}

func keyPath(route, key string) string {
	return "/v1/" + route + "/" + url.PathEscape(key)
}

func milliseconds(duration time.Duration) string {
	return fmt.Sprintf("%dms", duration.Milliseconds())
}

func (c *Client) pollTime() time.Duration {
	if len(c.cluster.given) == 1 {
		return pollTime
	}
	return turnTime
}

// send is sendFrom with the client's current address.
func (c *Client) send(ctx context.Context, r request) (reply, error) {
	turn := c.cluster.current.Load()
	return c.sendFrom(ctx, &turn, r)
}

// sendFrom tries one address after the other. An *Error means that the request changed nothing, or is safe to repeat as it is.
func (c *Client) sendFrom(ctx context.Context, turn **node, r request) (reply, error) {
	deadline, timeout, pause := time.Now().Add(c.retryTime+r.wait), firstAttemptTime, 20*time.Millisecond
	// A proxy may buffer a whole upload, whose progress the client then cannot see.
	timeoutMax := attemptTimeMax + time.Duration(len(r.body)/pieceBytes)*time.Second
	if len(c.cluster.given) == 1 && c.retryTime <= firstAttemptTime {
		timeout = timeoutMax
	}
	rejected := map[*node]bool{}
	var last, unknown, handshake error
	for ctx.Err() == nil {
		if r.isTooOld() {
			if last == nil || unknown != nil {
				return reply{}, errTooOld
			}
			break
		}
		to := *turn
		answer, err := c.attempt(ctx, to, timeout, r)
		if err == nil {
			return answer, nil
		}
		if r.wait > 0 && last == nil && ctx.Err() != nil {
			// The caller has ended a poll. The node is probably well, but if it hangs, the next poll must not go there.
			c.cluster.current.CompareAndSwap(to, c.cluster.afterPoll(to))
			break
		}
		last = err
		var rejection *Error
		if !errors.As(err, &rejection) {
			unknown = err
		} else if !rejection.Temporary && hasCode(err, "tls_failed", "wrong_cluster") {
			// One address may have a bad certificate or a foreign node. If all fail, the client's settings are wrong.
			rejected[to], handshake = true, err
			rejection.Temporary = slices.ContainsFunc(c.cluster.nodes(), func(n *node) bool { return !rejected[n] && !n.isSkipped() })
		}
		if isFinal(err, "") {
			break
		}
		// A node is also left if the caller's deadline has ended the attempt, or calls with short deadlines would never fail over.
		if !errors.Is(ctx.Err(), context.Canceled) {
			to.fail()
			*turn = c.cluster.afterFailure(to)
			c.cluster.current.CompareAndSwap(to, *turn)
		}
		if time.Now().After(deadline) {
			break
		}
		if errors.Is(err, context.DeadlineExceeded) {
			timeout = max(firstAttemptTime, min(2*timeout, timeoutMax, time.Until(deadline)))
		}
		sleep(ctx, pause/2+rand.N(pause/2))
		pause = min(2*pause, 500*time.Millisecond)
	}
	// A rejected retry says nothing about an earlier write whose outcome is unknown.
	if unknown != nil && r.header.Get("Idempotency-Key") != "" {
		return reply{}, withContext(ctx, unknown)
	}
	if last == nil && r.wait > 0 {
		return reply{}, ctx.Err()
	}
	// A node that is down must not hide the rejection of the others.
	var rejection *Error
	if handshake != nil && errors.As(last, &rejection) && rejection.Code == "unavailable" && rejection.cause != nil {
		last = handshake
	}
	if last != nil && last != unknown && ctx.Err() == nil {
		return reply{}, last
	}
	cause := withContext(ctx, last)
	return reply{}, &Error{Code: "unavailable", Detail: cause.Error(), Temporary: true, cause: cause}
}

// withContext adds the context's error, if it has ended.
func withContext(ctx context.Context, err error) error {
	switch {
	case err == nil:
		return ctx.Err()
	case ctx.Err() == nil || errors.Is(err, ctx.Err()):
		return err
	}
	return fmt.Errorf("%w; last error: %v", ctx.Err(), err)
}

// attempt sends a request once. After any error but an *Error, its outcome is unknown.
func (c *Client) attempt(ctx context.Context, to *node, timeout time.Duration, r request) (reply, error) {
	if len(r.path) > pathBytesMax {
		return reply{}, &Error{Code: "request_too_large", Detail: fmt.Sprintf("the key is too long: its URL has %d bytes", len(r.path))}
	}
	// In TLS 1.3, a server rejects a certificate after the client's handshake, and net/http can lose the alert while it writes.
	// A read finds that out without an unknown outcome. Any reply will do.
	if c.tls != nil && r.began != nil && !to.hasAnswered.Load() {
		if _, err := c.attempt(ctx, to, timeout, request{method: "GET", path: probePath}); err != nil && !to.hasAnswered.Load() {
			return reply{}, notSent(err)
		}
	}
	ctx, transfer, end := beginTransfer(ctx, r, timeout)
	defer end()
	// The dialer adds TLS.
	message, err := http.NewRequestWithContext(ctx, r.method, "http://"+to.address+r.path, bytes.NewReader(r.body))
	if err != nil {
		return reply{}, &Error{Code: "invalid_request", Detail: err.Error(), cause: err}
	}
	for name, values := range r.header {
		// With the canonical name Idempotency-Key, net/http would repeat a write by itself, and hide its unknown outcome.
		message.Header[strings.ToLower(name)] = values
	}
	if r.path != probePath {
		c.cluster.addHeaders(message.Header)
	}
	answer := reply{sent: now()}
	response, err := to.transport.RoundTrip(message)
	if err == nil {
		defer response.Body.Close()
		to.hasAnswered.Store(true)
		answer.status, answer.header = response.StatusCode, response.Header
		answer.body, err = io.ReadAll(response.Body)
	}
	peer, cause := transfer.peer(), context.Cause(ctx)
	if err == nil {
		c.learn(to, peer, answer)
	} else if cause == nil || cause == errSilent || r.wait == 0 && ctx.Err() == context.DeadlineExceeded {
		// The cause, such as a firewall that has lost its state, has probably hit the idle connections too.
		to.transport.CloseIdleConnections()
	}
	if err != nil && cause == errSilent {
		err = errSilent
	}
	switch {
	case isTLSRejection(err):
		to.hasAnswered.Store(false)
		return reply{}, &Error{Code: "tls_failed", Detail: to.address + ": " + err.Error(), cause: err}
	case hasCode(err, "wrong_cluster"):
		return reply{}, err
	case err != nil && peer == "":
		return reply{}, &Error{Code: "unavailable", Detail: to.address + ": " + err.Error(), Temporary: true, cause: err}
	case err != nil:
		return reply{}, fmt.Errorf("%s: %w", to.address, err)
	case answer.isSuccess():
		return answer, nil
	case answer.status == http.StatusRequestURITooLong || answer.status == http.StatusRequestHeaderFieldsTooLarge:
		// An HTTP server sends these before it has parsed the request.
		return reply{}, &Error{Code: "request_too_large", Detail: fmt.Sprintf("%s: HTTP %d: the key or a header is too long", to.address, answer.status)}
	}
	// A proxy sends the same statuses as eraft, so only eraft's error code proves anything.
	var problem struct{ Code, Detail string }
	if !strings.HasPrefix(answer.header.Get("Content-Type"), "application/problem+json") || answer.decode(&problem) != nil || problem.Code == "" {
		return reply{}, fmt.Errorf("%s: HTTP %d without an eraft error code", to.address, answer.status)
	}
	switch problem.Code {
	case "key_not_found", "condition_failed":
		return answer, nil
	case "tls_required":
		problem.Detail = to.address + " requires TLS; pass eraft.WithTLSFiles(ca, cert, key) to eraft.New"
	case "outcome_unknown":
		return reply{}, fmt.Errorf("%s: %s", to.address, problem.Detail)
	}
	temporary := answer.status == http.StatusRequestTimeout || answer.status == http.StatusTooManyRequests || answer.status == http.StatusServiceUnavailable
	// Update has a fallback, and need not wait for the end of an upgrade.
	hasFallback := problem.Code == "upgrade_required" && message.URL.Query().Has("keep_ttl")
	return reply{}, &Error{Code: problem.Code, Detail: problem.Detail, Temporary: temporary && !hasFallback}
}

// notSent returns the error of a write that was not sent because of err.
func notSent(err error) error {
	var rejection *Error
	if errors.As(err, &rejection) {
		return err
	}
	return &Error{Code: "unavailable", Detail: err.Error(), Temporary: true, cause: err}
}

// isTLSRejection reports whether one side has rejected the other's handshake, so that no request was read.
func isTLSRejection(err error) bool {
	var untrusted *tls.CertificateVerificationError
	var plaintext tls.RecordHeaderError
	var alert *net.OpError
	// The type of a received alert is private. An eraft server sends one only in the handshake, unless a record is corrupted.
	return errors.As(err, &untrusted) || errors.As(err, &plaintext) && plaintext.Conn != nil || errors.As(err, &alert) && alert.Op == "remote error"
}

func sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}
