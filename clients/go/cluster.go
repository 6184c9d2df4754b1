package eraft

import (
	"context"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Polls leave out an address for this long after it has failed.
	avoidTime = 30 * time.Second
	// The members' addresses come with a reply at most this often. An idle client asks for them after followTime.
	discoverTime = 200 * time.Millisecond
	followTime   = 5 * time.Second
	// A learned address is dropped once the nodes have not named it for this long.
	forgetTime = time.Minute

	clusterHeader  = "Eraft-Cluster"
	discoverHeader = "Eraft-Discover"
	healthPath     = "/v1/health"
)

// node is an address, and the connections to it.
type node struct {
	address   string
	isLearned bool
	transport *http.Transport
	failedAt  atomic.Pointer[time.Time]
	// hasAnswered is true once the node has accepted the client's TLS settings.
	hasAnswered atomic.Bool
	// The cluster's mutex guards these.
	advertised string
	namedAt    time.Time
}

func (c *state) newNode(address string, isLearned bool) *node {
	n := &node{address: address, advertised: address, isLearned: isLearned}
	n.transport = &http.Transport{
		DialContext:         func(ctx context.Context, _, _ string) (net.Conn, error) { return c.dial(ctx, n) },
		IdleConnTimeout:     time.Minute,
		MaxIdleConnsPerHost: 64,
		DisableCompression:  true,
	}
	return n
}

func (n *node) fail() {
	failedAt := time.Now()
	n.failedAt.Store(&failedAt)
}

func (n *node) hasFailedRecently() bool {
	failedAt := n.failedAt.Load()
	return failedAt != nil && time.Since(*failedAt) <= avoidTime
}

// isUntried reports whether this is a learned address that the client has never reached, perhaps because of a firewall.
func (n *node) isUntried() bool {
	return n.isLearned && !n.hasAnswered.Load()
}

// isSkipped reports whether requests leave the address to the background refresh.
func (n *node) isSkipped() bool { return n.isUntried() && n.hasFailedRecently() }

func isAddress(address string) bool {
	parsed, err := url.Parse("//" + address)
	if err != nil || parsed.Hostname() == "" || parsed.Host != address {
		return false
	}
	port, err := strconv.ParseUint(parsed.Port(), 10, 16)
	return err == nil && port != 0
}

// cluster has the ID and the addresses of a client's cluster.
type cluster struct {
	given []*node
	// current is the node at which the next request starts.
	current atomic.Pointer[node]
	mutex   sync.Mutex
	learned []*node
	pinned  string
	heardAt time.Time
	// isFollowing is true while a goroutine keeps the addresses of the idle client current.
	isFollowing bool
	isAbandoned atomic.Bool
}

func (c *cluster) id() string {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.pinned
}

func (c *cluster) nodes() []*node {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return slices.Concat(c.given, c.learned)
}

func (c *cluster) hasHeardWithin(limit time.Duration) bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return time.Since(c.heardAt) < limit
}

// others returns the nodes after n, and then those before it.
func (c *cluster) others(n *node) []*node {
	nodes := c.nodes()
	position := slices.Index(nodes, n)
	return slices.Concat(nodes[position+1:], nodes[:max(position, 0)])
}

func (c *cluster) afterFailure(n *node) *node {
	for _, other := range c.others(n) {
		if !other.isSkipped() {
			return other
		}
	}
	return n
}

// afterPoll returns the node for the next poll. A poll without a result may come from a partitioned node.
func (c *cluster) afterPoll(n *node) *node {
	for _, other := range c.others(n) {
		if !other.isUntried() && !other.hasFailedRecently() {
			return other
		}
	}
	return n
}

func (c *cluster) addHeaders(header http.Header) {
	if id := c.id(); id != "" {
		header.Set(clusterHeader, id)
	}
	if !c.hasHeardWithin(discoverTime) {
		header.Set(discoverHeader, "true")
	}
}

// learn takes the ID and the members from a reply that came from the socket address peer.
func (c *Client) learn(from *node, peer string, answer reply) {
	id, advertised := answer.header.Get(clusterHeader), answer.header.Get("Eraft-Address")
	if id == "" {
		return
	}
	k := &c.cluster
	k.mutex.Lock()
	defer k.mutex.Unlock()
	isServed := answer.isSuccess() || answer.status == http.StatusNotFound || answer.status == http.StatusPreconditionFailed
	// A node that has served no request may still get another ID.
	if isServed && k.pinned == "" {
		k.pinned = id
	}
	if id != k.pinned {
		return
	}
	if isServed {
		k.heardAt = time.Now()
	}
	// A proxy may have its own certificate. A retry that bypassed it would have another idempotency scope, and take effect again.
	if advertised == "" || !from.isLearned && advertised != from.address && advertised != peer {
		return
	}
	from.advertised = advertised
	for _, address := range append(strings.Split(answer.header.Get("Eraft-Members"), ","), advertised) {
		if position := slices.IndexFunc(k.learned, func(n *node) bool { return n.address == address }); position >= 0 {
			k.learned[position].namedAt = time.Now()
		} else if isAddress(address) {
			member := c.newNode(address, true)
			member.namedAt, k.learned = time.Now(), append(k.learned, member)
		}
	}
	k.learned = slices.DeleteFunc(k.learned, func(n *node) bool {
		isGiven := slices.ContainsFunc(k.given, func(given *node) bool { return given.advertised == n.address })
		// A node that serves nothing may have been removed, and its list may be old.
		isDropped := isGiven || isServed && time.Since(n.namedAt) >= forgetTime
		if isDropped {
			k.current.CompareAndSwap(n, from)
		}
		return isDropped
	})
	if !k.isFollowing {
		k.isFollowing = true
		go (&Client{c.state}).followMembers(c.period.Load().ctx)
	}
}

// followMembers tries the new addresses, and asks for the members unless a request has just done so.
func (c *Client) followMembers(ctx context.Context) {
	for sleep(ctx, followTime); ctx.Err() == nil && !c.cluster.isAbandoned.Load(); sleep(ctx, followTime) {
		current := c.cluster.current.Load()
		for _, n := range append([]*node{current}, c.cluster.others(current)...) {
			if n.isUntried() || !c.cluster.hasHeardWithin(followTime) {
				if _, err := c.attempt(ctx, n, firstAttemptTime, request{method: "GET", path: healthPath}); err != nil && ctx.Err() == nil {
					n.fail()
				}
			}
		}
	}
	c.cluster.mutex.Lock()
	defer c.cluster.mutex.Unlock()
	c.cluster.isFollowing = false
}
