package node

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/plugins"
)

// certificates holds the server certificate and client CAs of the TLS listeners that share the same settings. Reloading
// them affects only new connections.
type certificates struct {
	files  configs.TLS
	mode   tls.ClientAuthType // whether client certificates are required; used only if a client CA is configured
	config atomic.Pointer[tls.Config]
}

// listenerCertificates holds the certificates of all TLS listeners. Listeners share an entry if they have the same
// settings for client certificates.
type listenerCertificates struct {
	clientAuth func(listener string) configs.ClientAuth
	loaded     map[configs.ClientAuth]*certificates
}

func openListenerCertificates(c configs.Config) (_ *listenerCertificates, err error) {
	lc := &listenerCertificates{c.ClientAuth, map[configs.ClientAuth]*certificates{}}
	// Load the certificates for each listener that has its own settings. The extra name "" stands for all other
	// listeners: c.ClientAuth("") returns the default settings, which those listeners share.
	for _, name := range append(slices.Sorted(maps.Keys(c.Listeners)), "") {
		if auth := c.ClientAuth(name); lc.loaded[auth] == nil {
			if lc.loaded[auth], err = openCertificates(c.TLS, auth); err != nil {
				return nil, err
			}
		}
	}
	return lc, nil
}

// server returns the TLS configuration of a listener. It always uses the current certificates, and checks the validity
// period of client certificates against now.
//
// Each returned configuration has its own session ticket keys. With shared keys, a client could start a TLS session on
// one listener and resume the session on a listener that does not trust the client's certificate.
func (lc *listenerCertificates) server(l plugins.Listener, now func() time.Time) *tls.Config {
	cs := lc.loaded[lc.clientAuth(l.Name)]
	return &tls.Config{
		MinVersion: tls.VersionTLS12,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			config := cs.config.Load().Clone()
			config.Time = now
			config.SessionTicketsDisabled = l.NoTLSResumption
			return config, nil
		},
	}
}

// reload rereads all files and returns the first error.
func (lc *listenerCertificates) reload() (err error) {
	for _, cs := range lc.loaded {
		reloadErr := cs.reload() // one failure must not keep the other certificates from reloading
		err = cmp.Or(err, reloadErr)
	}
	return err
}

// expiry returns the time at which the server certificate expires.
func (lc *listenerCertificates) expiry() time.Time { return lc.leaf().NotAfter }

// leaf returns the server certificate, which all listeners share.
func (lc *listenerCertificates) leaf() *x509.Certificate {
	return lc.loaded[lc.clientAuth("")].config.Load().Certificates[0].Leaf
}

// openCertificates reads the configured certificate, key and client CA files.
func openCertificates(c configs.TLS, auth configs.ClientAuth) (*certificates, error) {
	c.ClientCAFile = auth.CAFile
	cs := &certificates{files: c, mode: tls.VerifyClientCertIfGiven}
	if auth.Required {
		cs.mode = tls.RequireAndVerifyClientCert
	}
	if err := cs.reload(); err != nil {
		return nil, err
	}
	return cs, nil
}

// reload reads the certificate, key and client CA files. On error, the previous certificates stay in use.
func (cs *certificates) reload() error {
	pair, err := tls.LoadX509KeyPair(cs.files.CertFile, cs.files.KeyFile)
	if err != nil {
		return fmt.Errorf("certificate %s with key %s: %w", cs.files.CertFile, cs.files.KeyFile, err)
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
	cs.config.Store(config)
	return nil
}
