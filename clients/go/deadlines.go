package eraft

import (
	"sync"
	"time"
)

const (
	// A cluster that cannot keep a key's deadline is asked again after this time.
	upgradeTime = 10 * time.Second
	// On such a cluster, a deadline that has moved by less counts as the same one.
	driftTime    = 250 * time.Millisecond
	deadlinesMax = 4096
)

// deadline is the time at which a key expires, and the version of the client's last update of it.
type deadline struct {
	at               time.Time
	created, version uint64
}

// deadlines is what a client needs to keep deadlines on a cluster without keep_ttl: one of release 0.1.8, or whose upgrade is held.
//
// Each update then sets the remaining time again. It aims at the first deadline that the client has seen, so that errors do not add up.
type deadlines struct {
	mutex          sync.Mutex
	isKeptByServer bool
	askedAt        time.Time
	roundTrip      time.Duration
	known          map[string]deadline
}

// support returns whether the cluster has keep_ttl, and whether that answer still holds.
func (d *deadlines) support() (isKept, isKnown bool) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	return d.isKeptByServer, d.isKeptByServer || time.Since(d.askedAt) < upgradeTime
}

func (d *deadlines) noteSupport(isKept bool) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.isKeptByServer, d.askedAt = isKept, time.Now()
}

func (d *deadlines) noteRead(duration time.Duration) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	if d.roundTrip == 0 || duration < d.roundTrip {
		d.roundTrip = duration
	}
}

// of returns the deadline of an item that was read between two times. It is earlier by the time that a write takes to arrive.
func (d *deadlines) of(item *Item, sent, received time.Time) *deadline {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	left := item.TTL - d.roundTrip
	if known := d.known[item.Key]; known.created == item.Created {
		// Another writer may have set a new time to live.
		isNear := known.at.After(sent.Add(left-driftTime)) && known.at.Before(received.Add(left+driftTime))
		if isNear || known.version == item.Version {
			return &known
		}
	}
	return &deadline{at: received.Add(left), created: item.Created}
}

func (d *deadlines) remember(key string, kept deadline) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	if d.known == nil || len(d.known) >= deadlinesMax {
		d.known = map[string]deadline{}
	}
	d.known[key] = kept
}
