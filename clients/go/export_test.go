package eraft

import (
	"sync/atomic"
	"time"
)

var suspended atomic.Int64

func init() {
	now = func() moment { return moment{time.Now(), uptime() + time.Duration(suspended.Load())} }
	confirmTime, staleTime = 200*time.Millisecond, time.Second
}

// Suspend advances the clocks as a suspension of the machine does, for all clients. Go's monotonic clock stands still.
func Suspend(duration time.Duration) { suspended.Add(int64(duration)) }
