package eraft

import (
	"net"
	"syscall"
	"time"
	"unsafe"
)

const (
	clockBoottime   = 7
	tcpNotSentLowat = 25
)

// uptime includes the time for which the machine was suspended. It is 0 if the kernel has no such clock.
func uptime() time.Duration {
	var reading syscall.Timespec
	_, _, _ = syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, clockBoottime, uintptr(unsafe.Pointer(&reading)), 0)
	return time.Duration(reading.Nano())
}

// limitUnsent makes a write block while the kernel has more than size bytes that it could not send yet.
func limitUnsent(conn net.Conn, size int) {
	if tcp, isTCP := conn.(*net.TCPConn); isTCP {
		if raw, err := tcp.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpNotSentLowat, size) })
		}
	}
}
