package frontends

import (
	"crypto/x509"
	"sync"

	"github.com/leasemq/broker/plugins"
)

// Revocations ends the connections whose client certificate is revoked after their TLS handshake. Several Listeners may
// share one.
type Revocations struct {
	// Revoked reports whether a client with these verified chains is revoked now. It must be safe for concurrent use.
	Revoked func(chains [][]*x509.Certificate) bool

	conns sync.Map // the keys are the open *Conn that have received data over TLS
}

// CloseRevoked closes the connections of revoked clients. One that has sent nothing yet fails its first read instead.
func (r *Revocations) CloseRevoked() {
	for key := range r.conns.Range {
		if c := key.(*Conn); c.Revoked() {
			_ = Unwrap(c).Close() // closing TLS could block
			c.EndWait(plugins.ErrCredentialsRevoked)
		}
	}
}

// admit registers a connection whose handshake is complete, and reports whether it may continue. It checks after
// registering, so that a concurrent CloseRevoked cannot miss the connection.
func (r *Revocations) admit(c *Conn) bool {
	c.chains.Store(new(TLSState(c).VerifiedChains))
	c.listener.mu.Lock()
	if _, open := c.listener.conns[c]; open { // otherwise, nothing would remove it
		r.conns.Store(c, nil)
	}
	c.listener.mu.Unlock()
	return !c.Revoked()
}

// Revoked reports whether the client's certificate has been revoked. It also works after Close.
func (c *Conn) Revoked() bool {
	chains := c.chains.Load()
	return chains != nil && c.listener.limits.Revocations.Revoked(*chains)
}
