package eraft

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"
)

// An upload shows its progress in pieces of this size. A node accepts one piece per second as the slowest rate.
const pieceBytes = 16 << 10

var errSilent = fmt.Errorf("the server is silent: %w", context.DeadlineExceeded)

// dial opens a connection that is ready for requests, with TLS if the client uses it.
func (c *state) dial(ctx context.Context, to *node) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeMax)
	defer cancel()
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", to.address)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { socket.Close() })
	watched := &watchedConn{Conn: socket}
	conn := net.Conn(watched)
	if c.tls != nil {
		config := c.tls()
		if config.ServerName == "" {
			config.ServerName, _, _ = net.SplitHostPort(to.address)
		}
		config.NextProtos = nil
		secure := tls.Client(watched, config)
		conn, err = secure, secure.Handshake()
	}
	if err == nil && to.isLearned {
		err = confirmCluster(conn, to.address, c.cluster.id())
	}
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		socket.Close()
		return nil, err
	}
	return &readyConn{conn, watched}, nil
}

// confirmCluster makes a server prove its cluster. A learned address may have passed to a node of another cluster, and older
// releases ignore the ID in a request.
func confirmCluster(conn net.Conn, address, id string) error {
	if _, err := fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: %s\r\n%s: true\r\n\r\n", healthPath, address, discoverHeader); err != nil {
		return err
	}
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return err
	}
	if found := response.Header.Get(clusterHeader); found == "" {
		return fmt.Errorf("the server does not confirm that it belongs to the cluster %s", id)
	} else if found != id {
		return &Error{Code: "wrong_cluster", Detail: fmt.Sprintf("%s belongs to the cluster %s, not to %s", address, found, id)}
	}
	_, err = io.Copy(io.Discard, response.Body)
	return err
}

// readyConn is what net/http sees of a connection.
type readyConn struct {
	net.Conn
	socket *watchedConn
}

// watchedConn reports to the transfer that uses it. It lies below TLS, so it also sees the progress within a record.
type watchedConn struct {
	net.Conn
	transfer atomic.Pointer[transfer]
}

func (c *watchedConn) Read(buffer []byte) (int, error) {
	size, err := c.Conn.Read(buffer)
	if t := c.transfer.Load(); t != nil && size > 0 {
		t.progress(false)
	}
	return size, err
}

func (c *watchedConn) Write(data []byte) (written int, err error) {
	t := c.transfer.Load()
	if t == nil {
		return c.Conn.Write(data)
	}
	for written < len(data) && err == nil {
		// Connecting may have taken any time, if this process was paused.
		if t.request.isTooOld() {
			return written, errTooOld
		}
		var size int
		size, err = c.Conn.Write(data[written:min(written+pieceBytes, len(data))])
		written += size
		t.progress(true)
	}
	return written, err
}

// transfer limits the silence during one attempt, so that a slow request or reply takes as long as it needs.
type transfer struct {
	request request
	timeout time.Duration
	mutex   sync.Mutex
	silence *time.Timer
	// socket is nil until the attempt has a connection.
	socket      *watchedConn
	connectedAt time.Time
	uploadTime  time.Duration
	hasEnded    bool
}

// beginTransfer returns the context for the attempt, which ends with the cause errSilent. The caller must call end.
func beginTransfer(ctx context.Context, r request, timeout time.Duration) (_ context.Context, t *transfer, end func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	t = &transfer{request: r, timeout: timeout, silence: time.AfterFunc(timeout, func() { cancel(errSilent) })}
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: t.connected}), t, func() {
		t.mutex.Lock()
		defer t.mutex.Unlock()
		t.hasEnded = true
		t.silence.Stop()
		cancel(nil)
	}
}

func (t *transfer) connected(info httptrace.GotConnInfo) {
	socket := info.Conn.(*readyConn).socket
	t.mutex.Lock()
	t.socket, t.connectedAt = socket, time.Now()
	t.mutex.Unlock()
	if len(t.request.body) > pieceBytes {
		// Otherwise the kernel accepts megabytes at once, and hides the progress.
		limitUnsent(socket.Conn, 2*pieceBytes)
	}
	socket.transfer.Store(t)
	t.progress(false)
}

// peer returns the server's socket address, or "" if the attempt has had no connection.
func (t *transfer) peer() string {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.socket == nil {
		return ""
	}
	return fmt.Sprint(t.socket.RemoteAddr())
}

func (t *transfer) progress(isUpload bool) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if isUpload && len(t.request.body) > pieceBytes {
		// On a slow link, progress shows in bursts, and the buffers take long to drain at the end.
		t.uploadTime = min(time.Since(t.connectedAt), attemptTimeMax)
	}
	if !t.hasEnded {
		t.silence.Reset(t.timeout + t.request.wait + t.uploadTime)
	}
}
