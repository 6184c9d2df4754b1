//go:build !(linux || darwin || freebsd || netbsd || openbsd)

package eraft

import "os"

// tryLock does nothing, because this system has no flock. Each process needs its own history file.
func tryLock(*os.File) (bool, error) {
	return true, nil
}
