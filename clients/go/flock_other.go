//go:build !(linux || darwin || freebsd || netbsd || openbsd)

package eraft

import "os"

// lockFile does nothing, because this system has no flock. Each process needs its own history file.
func lockFile(*os.File) error {
	return nil
}
