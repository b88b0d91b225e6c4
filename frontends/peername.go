package frontends

import (
	"crypto/tls"
	"crypto/x509"
	"net"
)

// PeerCertificate returns the verified client certificate of c, or nil if there is none. It unwraps c as
// needed. Call it after the first read, which completes the TLS handshake.
func PeerCertificate(c net.Conn) *x509.Certificate {
	for {
		if t, ok := c.(*tls.Conn); ok {
			chains := t.ConnectionState().VerifiedChains
			if len(chains) == 0 || len(chains[0]) == 0 {
				return nil
			}
			return chains[0][0]
		}
		w, ok := c.(interface{ NetConn() net.Conn })
		if !ok {
			return nil
		}
		c = w.NetConn()
	}
}

// PeerName returns the common name in the result of [PeerCertificate].
func PeerName(c net.Conn) (name string, ok bool) {
	if cert := PeerCertificate(c); cert != nil {
		name = cert.Subject.CommonName
	}
	return name, name != ""
}
