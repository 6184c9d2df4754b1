//go:build linux || darwin || freebsd || netbsd || openbsd

package eraft

import (
	"os"
	"syscall"
)

// tryLock excludes other processes until the file is closed. It returns false if another process has the lock.
func tryLock(file *os.File) (bool, error) {
	err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if err == syscall.EWOULDBLOCK || err == syscall.EINTR {
		return false, nil
	}
	return err == nil, err
}
