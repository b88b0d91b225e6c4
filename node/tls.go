package node

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/internal/certchain"
	"github.com/leasemq/broker/internal/textfile"
	"github.com/leasemq/broker/plugins"
)

// certificates holds the server certificate, client CAs and revocation lists of the TLS listeners that share the same
// settings. Only a revocation affects existing connections.
type certificates struct {
	files  configs.TLS
	mode   tls.ClientAuthType // whether client certificates are required; used only if a client CA is configured
	config atomic.Pointer[serverConfig]

	chainSources []string // see configs.OpenSSLRules
	strict       bool     // see configs.ClientAuth

	crlFile     string
	lists       atomic.Pointer[revocationLists]
	revocations *frontends.Revocations // nil without a crlFile
}

// serverConfig is one version of the certificate, key and client CA files.
type serverConfig struct {
	*tls.Config
	cas []*x509.Certificate // the contents of ClientCAs
}

// listenerCertificates holds the certificates of all TLS listeners. Listeners share an entry if they have the same
// settings for client certificates.
type listenerCertificates struct {
	clientAuth    func(listener string) configs.ClientAuth
	requiresTLS13 func(listener string) bool
	loaded        map[configs.ClientAuth]*certificates
}

func openListenerCertificates(c configs.Config) (_ *listenerCertificates, err error) {
	lc := &listenerCertificates{c.ClientAuth, c.RequiresTLS13, map[configs.ClientAuth]*certificates{}}
	// Load the certificates for each listener that has its own settings. The extra name "" stands for all other
	// listeners: c.ClientAuth("") returns the default settings, which those listeners share.
	for _, name := range append(slices.Sorted(maps.Keys(c.Listeners)), "") {
		if auth := c.ClientAuth(name); lc.loaded[auth] == nil {
			if lc.loaded[auth], err = openCertificates(c, auth); err != nil {
				return nil, err
			}
		}
	}
	return lc, nil
}

// server returns the TLS configuration of a listener. It always uses the current certificates, and checks the validity
// periods of client certificates and revocation lists against now.
//
// Each returned configuration has its own session ticket keys. With shared keys, a client could start a TLS session on
// one listener and resume the session on a listener that does not trust the client's certificate.
func (lc *listenerCertificates) server(l plugins.Listener, now func() time.Time) (*tls.Config, *frontends.Revocations) {
	cs := lc.loaded[lc.clientAuth(l.Name)]
	var minVersion uint16 = tls.VersionTLS12
	if lc.requiresTLS13(l.Name) {
		minVersion = tls.VersionTLS13
	}
	return &tls.Config{
		MinVersion: minVersion,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			current := cs.config.Load()
			config := current.Clone()
			config.MinVersion = minVersion
			config.Time = now
			config.SessionTicketsDisabled = l.NoTLSResumption
			// Unlike VerifyPeerCertificate, this also runs for a resumed session.
			config.VerifyConnection = func(s tls.ConnectionState) error { return cs.verify(s, current.cas, now()) }
			return config, nil
		},
	}, cs.revocations
}

// verify makes the checks of a client's certificate that package tls does not.
func (cs *certificates) verify(s tls.ConnectionState, cas []*x509.Certificate, now time.Time) error {
	if cs.strict {
		if err := certchain.RequireRoot(cas, s.PeerCertificates, x509.ExtKeyUsageClientAuth, now); err != nil {
			return err
		}
	}
	if cs.crlFile == "" {
		return nil
	}
	return cs.lists.Load().verify(s.VerifiedChains, cs.strict, now)
}

// closeRevoked closes the connections whose client certificate is revoked.
func (lc *listenerCertificates) closeRevoked() {
	for _, cs := range lc.loaded {
		if cs.revocations != nil {
			cs.revocations.CloseRevoked()
		}
	}
}

// warnings reports the server certificate and the revocation lists that need renewal.
func (lc *listenerCertificates) warnings(now time.Time) (all []string) {
	if lc.expiry().Sub(now) < certificateNotice {
		all = append(all, "renew the TLS certificate: its expiry time is "+lc.expiry().UTC().Format(time.RFC3339))
	}
	for _, cs := range lc.loaded {
		all = append(all, cs.lists.Load().warnings(now)...)
	}
	slices.Sort(all)
	return slices.Compact(all)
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

// openCertificates reads the configured files.
func openCertificates(c configs.Config, auth configs.ClientAuth) (*certificates, error) {
	c.TLS.ClientCAFile = auth.CAFile
	cs := &certificates{
		files: c.TLS, mode: tls.VerifyClientCertIfGiven, crlFile: auth.CRLFile,
		chainSources: c.OpenSSL.ChainSources, strict: auth.Strict,
	}
	if cs.crlFile != "" {
		revoked := func(chains [][]*x509.Certificate) bool { return cs.lists.Load().revoked(chains) }
		cs.revocations = &frontends.Revocations{Revoked: revoked}
	}
	if auth.Required {
		cs.mode = tls.RequireAndVerifyClientCert
	}
	if err := cs.reload(); err != nil {
		return nil, err
	}
	return cs, nil
}

// reload reads the certificate, key, client CA and CRL files. On error, all previous ones stay in use.
func (cs *certificates) reload() error {
	pair, err := textfile.ReadKeyPair(cs.files.CertFile, cs.files.KeyFile)
	if err == nil {
		err = certchain.Complete(&pair, cs.chainSources...)
	}
	if err != nil {
		return fmt.Errorf("certificate %s with key %s: %w", cs.files.CertFile, cs.files.KeyFile, err)
	}
	config := &tls.Config{Certificates: []tls.Certificate{pair}}
	var cas []*x509.Certificate
	if name := cs.files.ClientCAFile; name != "" {
		if cas, err = certchain.Read(name); err != nil {
			return fmt.Errorf("client_ca_file: %w", err)
		}
		config.ClientCAs = x509.NewCertPool()
		for _, ca := range cas {
			config.ClientCAs.AddCert(ca)
		}
		if len(cas) == 0 {
			return fmt.Errorf("client_ca_file: no certificates found in %s", name)
		}
		config.ClientAuth = cs.mode
	}
	var lists revocationLists
	if cs.crlFile != "" {
		if lists, err = readRevocationLists(cs.crlFile, cas); err != nil {
			return fmt.Errorf("client_crl_file: %w", err)
		}
	}
	cs.lists.Store(&lists)
	cs.config.Store(&serverConfig{config, cas})
	return nil
}
