// Package eraft is a client for the HTTP API of the eraft key-value store.
//
// Failed requests are retried at the next address, and each write takes effect at most once. A [Client] is safe for concurrent use.
package eraft

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"
)

// Client sends requests to a cluster.
type Client struct {
	nodes     []*node
	transport *http.Transport
	retryTime time.Duration
	recorder  *recorder
	// turn is the position in nodes, modulo their number, at which the next request starts.
	turn atomic.Int64
}

type node struct {
	address  string
	failedAt atomic.Pointer[time.Time]
	// hasAnswered is true once the node has accepted the client's TLS settings.
	hasAnswered atomic.Bool
}

// Option is a setting of a [Client].
type Option func(*Client) error

// New returns a client for the comma-separated HOST:PORT of several nodes, or for that of a load balancer. It connects on demand.
func New(addresses string, options ...Option) (*Client, error) {
	c := &Client{retryTime: time.Minute, transport: &http.Transport{
		DialContext:         (&net.Dialer{Timeout: attemptTimeMax}).DialContext,
		TLSHandshakeTimeout: attemptTimeMax,
		IdleConnTimeout:     time.Minute,
		MaxIdleConnsPerHost: 64,
		DisableCompression:  true,
	}}
	for _, address := range strings.Split(addresses, ",") {
		address = strings.TrimSpace(address)
		if parsed, err := url.Parse("//" + address); err != nil || parsed.Hostname() == "" || parsed.Host != address {
			return nil, fmt.Errorf("eraft: %q is not a valid address; expected HOST:PORT, such as 127.0.0.1:5001", address)
		}
		c.nodes = append(c.nodes, &node{address: address})
	}
	for _, option := range options {
		if err := option(c); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// Close closes the idle connections. The client stays usable.
func (c *Client) Close() {
	c.transport.CloseIdleConnections()
}

// WithRetryTime sets the time for which a call is retried, unless its context ends earlier. The default is a minute.
func WithRetryTime(limit time.Duration) Option {
	return func(c *Client) error {
		c.retryTime = limit
		return nil
	}
}

// WithTLS connects with TLS.
func WithTLS(config *tls.Config) Option {
	return func(c *Client) error {
		if config == nil {
			return errors.New("eraft: the TLS configuration is nil; leave out WithTLS to connect without TLS")
		}
		c.transport.TLSClientConfig = config.Clone()
		return nil
	}
}

// WithTLSFiles connects with TLS, given the PEM files of the cluster's CA, and of the client's certificate and key. The last two
// may be empty.
func WithTLSFiles(ca, cert, key string) Option {
	return func(c *Client) error {
		authorities, err := os.ReadFile(ca)
		if err != nil {
			return fmt.Errorf("eraft: reading the CA: %w", err)
		}
		config := &tls.Config{RootCAs: x509.NewCertPool()}
		if !config.RootCAs.AppendCertsFromPEM(authorities) {
			return fmt.Errorf("eraft: %s contains no PEM certificate", ca)
		}
		if cert != "" || key != "" {
			pair, err := tls.LoadX509KeyPair(cert, key)
			if err != nil {
				return fmt.Errorf("eraft: reading the certificate %q with the key %q: %w", cert, key, err)
			}
			config.Certificates = []tls.Certificate{pair}
		}
		return WithTLS(config)(c)
	}
}

// WithHistory appends the client's operations to the file at path, for eraft-check.
func WithHistory(path string) Option {
	return func(c *Client) error {
		history, err := OpenHistory(path, "kv", Fields{"initial_from_reads": true, "expiry": true})
		c.recorder = &recorder{history: history}
		return err
	}
}
