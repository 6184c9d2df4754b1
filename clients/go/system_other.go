//go:build !linux

package eraft

import (
	"net"
	"time"
)

// uptime is constant, so only the wall clock counts the time for which this system is suspended.
func uptime() time.Duration { return 0 }

// limitUnsent does nothing, so the progress of an upload shows only once the kernel's buffer is full.
func limitUnsent(net.Conn, int) {}
