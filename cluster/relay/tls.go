package relay

import (
	"crypto/tls"
	"errors"
	"fmt"
)

// protocol is the ALPN identifier that both sides must negotiate.
const protocol = "leasemq-relay/1"

// clientTLS validates c and returns a copy configured for a Forwarder.
func clientTLS(c *tls.Config) (*tls.Config, error) {
	switch {
	case c == nil:
		return nil, errors.New("relay needs TLS")
	case c.InsecureSkipVerify:
		return nil, errors.New("relay does not allow InsecureSkipVerify")
	case c.RootCAs == nil:
		return nil, errors.New("relay needs the cluster CA in RootCAs")
	case len(c.Certificates) == 0 && c.GetClientCertificate == nil:
		return nil, errors.New("relay needs a certificate")
	}
	c = c.Clone()
	c.MinVersion = tls.VersionTLS13
	c.NextProtos = []string{protocol}
	return c, nil
}

// serverTLS validates c and returns a copy configured for a Receiver.
func serverTLS(c *tls.Config) (*tls.Config, error) {
	switch {
	case c == nil:
		return nil, errors.New("relay needs TLS")
	case c.ClientCAs == nil:
		return nil, errors.New("relay needs the cluster CA in ClientCAs")
	case len(c.Certificates) == 0 && c.GetCertificate == nil:
		return nil, errors.New("relay needs a certificate")
	case c.GetConfigForClient != nil:
		return nil, errors.New("relay does not support GetConfigForClient")
	}
	c = c.Clone()
	c.MinVersion = tls.VersionTLS13
	c.NextProtos = []string{protocol}
	c.ClientAuth = tls.RequireAndVerifyClientCert
	// Standbys never resume TLS sessions, so they need no session tickets.
	c.SessionTicketsDisabled = true
	return c, nil
}

// checkALPN rejects a peer that did not negotiate the relay protocol. The check is needed because crypto/tls completes
// the handshake even if the peer offers no ALPN protocol at all.
func checkALPN(c *tls.Conn) error {
	if p := c.ConnectionState().NegotiatedProtocol; p != protocol {
		return fmt.Errorf("peer negotiated protocol %q, expected %q", p, protocol)
	}
	return nil
}
