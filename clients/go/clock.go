package eraft

import "time"

// moment is a time on all clocks that the system has. Go's monotonic clock stops while the machine is suspended. The wall clock can
// be set back, but it alone shows that a virtual machine was saved and restored.
type moment struct {
	time   time.Time
	uptime time.Duration
}

// now is a variable, so that tests can suspend the machine.
var now = func() moment { return moment{time.Now(), uptime()} }

// age returns the longest time that any clock has counted since m.
func (m moment) age() time.Duration {
	current := now()
	return max(current.time.Sub(m.time), current.time.Round(0).Sub(m.time), current.uptime-m.uptime)
}
