package eraft

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// ErrLost is the cause of the context of a [Lease] that may have expired, or of a [Lock] that may have another holder.
var ErrLost = errors.New("eraft: the lease or lock is lost")

// ErrStale marks the one error that does not end a mirror: the cluster is unreachable, so the last values may be out of date.
var ErrStale = errors.New("eraft: the mirror is stale")

var errTooOld = errors.New("the write is too old to be repeated safely")

// Error proves that a call changed nothing.
type Error struct {
	// Code is one of eraft's stable error codes, such as "events_gone".
	Code   string
	Detail string
	// Temporary is true if the call may succeed later.
	Temporary bool
	cause     error
}

func (e *Error) Error() string { return "eraft: " + e.Code + ": " + e.Detail }
func (e *Error) Unwrap() error { return e.cause }

func invalid(format string, arguments ...any) error {
	return &Error{Code: "invalid_request", Detail: fmt.Sprintf(format, arguments...)}
}

// UnknownError means that a write may have taken effect, or may still take effect.
type UnknownError struct {
	IdempotencyKey string
	cause          error
	repeat         func(context.Context) (Result, error)
}

func (e *UnknownError) Error() string { return "eraft: the outcome is unknown: " + e.cause.Error() }
func (e *UnknownError) Unwrap() error { return e.cause }

// CanRetry is false if the write is too old to be repeated safely, or if a retry was rejected permanently.
func (e *UnknownError) CanRetry() bool { return e.repeat != nil }

// Retry continues the failed call with the same idempotency key, so the write takes effect at most once. The result is that of
// the equivalent transaction. The error is an *UnknownError if the outcome is still unknown.
func (e *UnknownError) Retry(ctx context.Context) (Result, error) {
	if e.repeat == nil {
		return Result{}, e
	}
	return e.repeat(ctx)
}

func hasCode(err error, codes ...string) bool {
	var rejection *Error
	return errors.As(err, &rejection) && slices.Contains(codes, rejection.Code)
}

// isFinal reports whether repeating a call cannot help. The code curable is an exception.
func isFinal(err error, curable string) bool {
	var rejection *Error
	return errors.As(err, &rejection) && !rejection.Temporary && rejection.Code != curable
}
