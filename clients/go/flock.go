//go:build linux || darwin || freebsd || netbsd || openbsd

package eraft

import (
	"os"
	"syscall"
)

// lockFile excludes other processes until the file is closed.
func lockFile(file *os.File) error {
	for {
		if err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX); err != syscall.EINTR {
			return err
		}
	}
}
