package eraft

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
)

// WithTLS connects with TLS.
func WithTLS(config *tls.Config) Option {
	return func(c *Client) error {
		if config == nil {
			return errors.New("eraft: the TLS configuration is nil; leave out WithTLS to connect without TLS")
		}
		c.tls = config.Clone().Clone
		return nil
	}
}

// WithTLSFiles connects with TLS, given the PEM files of the cluster's CA, and of the client's certificate and key. The last two
// may be empty. A new connection uses the files' current contents. While these cannot be loaded, it uses the previous ones.
func WithTLSFiles(ca, cert, key string) Option {
	return func(c *Client) error {
		files := &tlsFiles{paths: []string{ca}}
		if cert != "" || key != "" {
			files.paths = append(files.paths, cert, key)
		}
		for position, path := range files.paths {
			if absolute, err := filepath.Abs(path); err == nil && path != "" {
				files.paths[position] = absolute
			}
		}
		c.tls = files.current
		return files.load()
	}
}

type tlsFiles struct {
	// paths has the CA, and optionally the certificate and the key.
	paths    []string
	mutex    sync.Mutex
	contents [][]byte
	config   *tls.Config
	problem  string
}

func (f *tlsFiles) current() *tls.Config {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	if err := f.load(); err == nil {
		f.problem = ""
	} else if f.problem != err.Error() {
		f.problem = err.Error()
		slog.Warn("eraft: cannot use the changed TLS files, so the previous ones stay in use", "error", err)
	}
	return f.config.Clone()
}

func (f *tlsFiles) load() error {
	var contents [][]byte
	for position, path := range f.paths {
		data, err := os.ReadFile(path)
		if err != nil {
			return fmt.Errorf("eraft: reading the %s: %w", []string{"CA", "certificate", "key"}[position], err)
		}
		contents = append(contents, data)
	}
	if slices.EqualFunc(contents, f.contents, bytes.Equal) {
		return nil
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(contents[0]) {
		return fmt.Errorf("eraft: %s contains no PEM certificate", f.paths[0])
	}
	if len(contents) > 1 {
		pair, err := tls.X509KeyPair(contents[1], contents[2])
		if err != nil {
			return fmt.Errorf("eraft: reading the certificate %q with the key %q: %w", f.paths[1], f.paths[2], err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	f.contents, f.config = contents, config
	return nil
}
