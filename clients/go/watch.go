package eraft

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"time"
)

// These are variables, so that tests can shorten them.
var (
	// A poll without events proves nothing, so a mirror also reads from the leaders this often.
	confirmTime = 10 * time.Second
	// A mirror outlasts an outage of this length without an error, even if the time for retries is shorter.
	staleTime = 20 * time.Second
)

// Batch holds the next writes of a watch, and the cursor after them.
type Batch struct {
	Events []Event
	Cursor string
}

// Scan yields the keys that start with prefix, in order. A scan is not a snapshot. An error ends it.
func (c *Client) Scan(ctx context.Context, prefix string) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		for after := new(string); after != nil; {
			query := url.Values{"prefix": {prefix}, "after": {*after}, "versions": {"true"}}
			var page struct {
				Items []entry
				Next  *string
			}
			answer, err := c.send(ctx, request{method: "GET", path: "/v1/kv?" + query.Encode()})
			if err == nil {
				err = answer.decode(&page)
			}
			if err != nil {
				yield(Item{}, err)
				return
			}
			for _, found := range page.Items {
				if !yield(*found.item(), nil) {
					return
				}
			}
			after = page.Next
		}
	}
}

// Wait returns the value as soon as it differs from known, where nil is a missing key. If ctx ends while it waits, the error is ctx.Err().
func (c *Client) Wait(ctx context.Context, key string, known []byte) ([]byte, error) {
	ctx, cancel := c.untilClosed(ctx)
	defer cancel()
	var header http.Header
	if known != nil {
		header = http.Header{"If-None-Match": {etag(known)}}
	}
	// The first request does not wait, so that a hung node is left as early as by any other call.
	for turn, wait := c.cluster.current.Load(), time.Duration(0); ; wait = c.pollTime() {
		r := request{method: "GET", path: keyPath("kv", key) + "?wait=" + milliseconds(wait), header: header, wait: wait}
		answer, err := c.sendFrom(ctx, &turn, r)
		if err != nil || answer.status == http.StatusNotFound && known != nil {
			return nil, err
		}
		if answer.status == http.StatusOK {
			return present(answer.body), nil
		}
		if wait > 0 {
			turn = c.cluster.afterPoll(turn)
		}
	}
}

// Watch yields each batch of writes under prefix. Without a cursor, the first batch is empty and immediate.
//
// The watch resumes at another node after a failure. An error ends it, and has the code "events_gone" if events were lost.
func (c *Client) Watch(ctx context.Context, prefix, cursor string) iter.Seq2[Batch, error] {
	path := "/v1/watch?" + url.Values{"prefix": {prefix}, "wait": {milliseconds(c.pollTime())}}.Encode()
	return func(yield func(Batch, error) bool) {
		ctx, cancel := c.untilClosed(ctx)
		defer cancel()
		for turn, cursor := c.cluster.current.Load(), cursor; ; {
			r := request{method: "POST", path: path, body: []byte(cursor)}
			if cursor != "" {
				r.wait = c.pollTime()
			}
			var page struct {
				Events []entry
				Cursor string
			}
			answer, err := c.sendFrom(ctx, &turn, r)
			if err == nil {
				err = answer.decode(&page)
			}
			if err != nil {
				yield(Batch{}, err)
				return
			}
			if cursor != "" && len(page.Events) == 0 {
				turn = c.cluster.afterPoll(turn)
			}
			cursor = page.Cursor
			batch := Batch{Cursor: cursor}
			for _, written := range page.Events {
				item := written.item()
				if written.Deleted {
					item.Value = nil
				}
				batch.Events = append(batch.Events, Event{item.Key, item.Value, item.Version})
			}
			if !yield(batch, nil) {
				return
			}
		}
	}
}

// Mirror yields the keys and values under prefix, and again after each change. The caller may keep each map, but must not modify
// the values.
//
// Once an outage has outlasted the time for retries, and 20 s, a mirror that has had a result yields [ErrStale]. If the caller continues,
// it yields the values again when the outage is over. Any other error ends it.
func (c *Client) Mirror(ctx context.Context, prefix string) iter.Seq2[map[string][]byte, error] {
	return func(yield func(map[string][]byte, error) bool) {
		ctx, cancel := c.untilClosed(ctx)
		defer cancel()
		var shown map[string][]byte
		var failingSince time.Time
		isStale := false
		show := func(values map[string][]byte) bool {
			failingSince = time.Time{}
			if shown != nil && !isStale && maps.EqualFunc(shown, values, bytes.Equal) {
				return true
			}
			shown, isStale = maps.Clone(values), false
			return yield(maps.Clone(values), nil)
		}
		for {
			err := c.follow(ctx, prefix, show)
			if err == nil {
				return
			}
			if shown == nil || ctx.Err() != nil || isFinal(err, "events_gone") {
				yield(nil, err)
				return
			}
			if failingSince.IsZero() && !isFinal(err, "") {
				failingSince = time.Now().Add(-c.retryTime)
			}
			if !isStale && !failingSince.IsZero() && time.Since(failingSince) >= staleTime {
				isStale = true
				if !yield(maps.Clone(shown), fmt.Errorf("%w: %w", ErrStale, err)) {
					return
				}
			}
			slog.WarnContext(ctx, "eraft: reading the prefix again", "prefix", prefix, "error", err)
			sleep(ctx, 100*time.Millisecond)
		}
	}
}

// follow calls show after a scan and after each batch, until show returns false or a request fails.
func (c *Client) follow(ctx context.Context, prefix string, show func(map[string][]byte) bool) error {
	var scanned map[string]uint64
	values, confirmedAt := map[string][]byte{}, time.Now()
	for batch, err := range c.Watch(ctx, prefix, "") {
		if err != nil {
			return err
		}
		// The watch starts before the scan, so that no write falls between them.
		if scanned == nil {
			scanned = map[string]uint64{}
			for item, err := range c.Scan(ctx, prefix) {
				if err != nil {
					return err
				}
				scanned[item.Key], values[item.Key] = item.Version, item.Value
			}
		}
		for _, event := range batch.Events {
			switch {
			case event.Version <= scanned[event.Key]:
			case event.Value == nil:
				delete(values, event.Key)
			default:
				values[event.Key] = event.Value
			}
		}
		if !show(values) {
			break
		}
		if time.Since(confirmedAt) >= confirmTime {
			query := url.Values{"prefix": {prefix}, "limit": {"1"}, "keys_only": {"true"}}
			if _, err := c.send(ctx, request{method: "GET", path: "/v1/kv?" + query.Encode()}); err != nil {
				return err
			}
			confirmedAt = time.Now()
		}
	}
	return nil
}
