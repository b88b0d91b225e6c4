package plugins

import (
	"context"
	"crypto/x509"
	"errors"
	"net"

	"github.com/leasemq/broker/core"
)

var (
	// ErrSkip means that an [Authenticator] does not recognize the credentials, so a [Chain] tries the next one.
	ErrSkip = errors.New("credentials not recognized")
	// ErrUnauthenticated reports invalid or missing credentials.
	ErrUnauthenticated = errors.New("authentication failed")
)

// An Authenticator verifies a client's credentials. It must be safe for concurrent use.
type Authenticator interface {
	// Authenticate returns the client's identity. Any error other than [ErrSkip] denies the login.
	Authenticate(context.Context, Credentials) (core.Principal, error)
}

// Credentials are presented by a client at login.
type Credentials struct {
	Protocol, User, Password, ClientID string

	Cert   *x509.Certificate // verified client certificate, or nil
	Remote net.Addr
}

// Chain tries each authenticator in order, until one returns something other than [ErrSkip].
//
// If all return ErrSkip, a client that sent no user name can still log in with a TLS certificate. The certificate must
// have a common name, which becomes the client's identity. Any other client is rejected.
//
// An empty chain admits every client and ignores user names.
type Chain []Authenticator

// Authenticate implements [Authenticator].
func (chain Chain) Authenticate(ctx context.Context, c Credentials) (core.Principal, error) {
	for _, a := range chain {
		p, err := a.Authenticate(ctx, c)
		if err == nil {
			p.ClientID = c.ClientID
			return p, nil
		}
		if !errors.Is(err, ErrSkip) {
			return core.Principal{}, err
		}
	}
	p := core.Principal{ClientID: c.ClientID}
	if c.Cert != nil {
		p.Name = c.Cert.Subject.CommonName
	}
	if len(chain) > 0 && (c.User != "" || p.Name == "") {
		return core.Principal{}, ErrUnauthenticated
	}
	return p, nil
}
