package node

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/configs"
)

// certificateCheckInterval is the minimum time between two checks of whether the certificate files have changed.
const certificateCheckInterval = 5 * time.Second

// certificates holds the server certificate and client CAs of the TLS listeners that share the same settings.
//
// It reloads them when their files change, which affects only new connections. The files are checked during TLS
// handshakes and metrics scrapes, so an idle node does not poll.
type certificates struct {
	files    configs.TLS
	mode     tls.ClientAuthType // whether client certificates are required; used only if a client CA is configured
	log      *slog.Logger
	interval time.Duration

	loading sync.Mutex // allows one reload at a time; separate from mu, so that a reload does not block handshakes

	mu      sync.Mutex
	config  *tls.Config
	seen    []fileState // sizes and modification times of the files at the last attempt to load them
	checked time.Time
}

// fileState holds the metadata that is compared to detect a change to a file.
type fileState struct {
	name    string
	size    int64
	changed time.Time
}

// listenerCertificates holds the certificates of all TLS listeners. Listeners share an entry if they have the same
// settings for client certificates.
type listenerCertificates struct {
	clientAuth func(listener string) configs.ClientAuth
	loaded     map[configs.ClientAuth]*certificates
}

func openListenerCertificates(c configs.Config, log *slog.Logger) (_ *listenerCertificates, err error) {
	lc := &listenerCertificates{c.ClientAuth, map[configs.ClientAuth]*certificates{}}
	// Load the certificates for each listener that has its own settings. The extra name "" stands for all other
	// listeners: c.ClientAuth("") returns the default settings, which those listeners share.
	for _, name := range append(slices.Sorted(maps.Keys(c.Listeners)), "") {
		if auth := c.ClientAuth(name); lc.loaded[auth] == nil {
			if lc.loaded[auth], err = openCertificates(c.TLS, auth, log); err != nil {
				return nil, err
			}
		}
	}
	return lc, nil
}

// server returns the TLS configuration of the named listener.
//
// Each returned configuration has its own session ticket keys. With shared keys, a client could start a TLS session on
// one listener and resume the session on a listener that does not trust the client's certificate.
func (lc *listenerCertificates) server(listener string) *tls.Config {
	return lc.loaded[lc.clientAuth(listener)].server()
}

// reload rereads all files and returns the first error.
func (lc *listenerCertificates) reload() (err error) {
	for _, cs := range lc.loaded {
		err = cmp.Or(err, cs.reload())
	}
	return err
}

// expiry returns the time at which the server certificate expires. All listeners use the same server certificate.
//
// Like a handshake, expiry first checks the files for changes. An idle node therefore notices a renewal too.
func (lc *listenerCertificates) expiry() time.Time {
	return lc.loaded[lc.clientAuth("")].current().Certificates[0].Leaf.NotAfter
}

// openCertificates reads the configured certificate, key and client CA files.
func openCertificates(c configs.TLS, auth configs.ClientAuth, log *slog.Logger) (*certificates, error) {
	c.ClientCAFile = auth.CAFile
	cs := &certificates{files: c, mode: tls.VerifyClientCertIfGiven, log: log, interval: certificateCheckInterval}
	if auth.Required {
		cs.mode = tls.RequireAndVerifyClientCert
	}
	if err := cs.reload(); err != nil {
		return nil, err
	}
	return cs, nil
}

// server returns a listener configuration that always uses the current certificates.
func (cs *certificates) server() *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return cs.current(), nil },
	}
}

// current returns the TLS configuration for a new connection. At most once per cs.interval, it first checks the
// certificate files and reloads them if they have changed.
func (cs *certificates) current() *tls.Config {
	cs.mu.Lock()
	now := time.Now()
	due, seen := now.Sub(cs.checked) >= cs.interval, cs.seen
	if due {
		cs.checked = now
	}
	cs.mu.Unlock()
	if due {
		if states, err := cs.states(); err != nil || !slices.Equal(states, seen) {
			cs.renew(states)
		}
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.config
}

// renew reloads the certificate files after they have changed.
//
// The reload can fail, for example if the certificate has been replaced but its key has not. The previous certificates
// then stay in use until the files change again.
func (cs *certificates) renew(states []fileState) {
	if err := cs.reload(); err != nil {
		cs.log.Error("certificate reload failed; keeping the previous certificates", "error", err)
		cs.mu.Lock()
		cs.seen = states
		cs.mu.Unlock()
		return
	}
	cs.log.Info("certificates reloaded", "certificate", cs.files.CertFile)
}

// reload reads the certificate, key and client CA files. On error, the previous certificates stay in use.
func (cs *certificates) reload() error {
	cs.loading.Lock()
	defer cs.loading.Unlock()
	states, err := cs.states()
	if err != nil {
		return err
	}
	pair, err := tls.LoadX509KeyPair(cs.files.CertFile, cs.files.KeyFile)
	if err != nil {
		return fmt.Errorf("certificate %s with key %s: %w", cs.files.CertFile, cs.files.KeyFile, withoutPath(err))
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{pair}}
	if name := cs.files.ClientCAFile; name != "" {
		pem, err := os.ReadFile(name)
		if err != nil {
			return fmt.Errorf("client_ca_file: %w", err)
		}
		config.ClientCAs = x509.NewCertPool()
		if !config.ClientCAs.AppendCertsFromPEM(pem) {
			return fmt.Errorf("client_ca_file: no certificates found in %s", name)
		}
		config.ClientAuth = cs.mode
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.config, cs.seen, cs.checked = config, states, time.Now()
	return nil
}

// states returns the size and modification time of the certificate, key and client CA files.
func (cs *certificates) states() ([]fileState, error) {
	var states []fileState
	for _, name := range []string{cs.files.CertFile, cs.files.KeyFile, cs.files.ClientCAFile} {
		if name == "" {
			continue
		}
		info, err := os.Stat(name)
		if err != nil {
			return states, fmt.Errorf("certificates: %w", err)
		}
		states = append(states, fileState{name: name, size: info.Size(), changed: info.ModTime()})
	}
	return states, nil
}

// withoutPath strips the operation and path from a file error, for messages that already name the file.
func withoutPath(err error) error {
	var path *fs.PathError
	if errors.As(err, &path) {
		return path.Err
	}
	return err
}
