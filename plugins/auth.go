package plugins

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"

	"github.com/leasemq/broker/core"
)

var (
	// ErrSkip means that an [Authenticator] does not recognize the credentials, so a [Chain] tries the next one.
	ErrSkip = errors.New("credentials not recognized")
	// ErrUnauthenticated reports invalid or missing credentials.
	ErrUnauthenticated = errors.New("authentication failed")
	// ErrUnavailable means that the login was neither accepted nor rejected, for example because an identity provider is
	// down. A frontend should tell the client to try again, not that its password is wrong.
	ErrUnavailable = errors.New("authentication is unavailable")
	// ErrBusy is the kind of ErrUnavailable for a login that was dropped before its password was examined in any way.
	// [Guard] does not count it as a guess.
	ErrBusy = fmt.Errorf("%w: too many logins are waiting", ErrUnavailable)
)

// A Decoy is an [ErrSkip] that hides which users exist. It should take as long as checking a known user's password. A
// [Chain] calls it only before rejecting the login, so users of later authenticators do not pay for it.
type Decoy func() error

// Error implements the error interface.
func (Decoy) Error() string { return ErrSkip.Error() }

// Unwrap returns [ErrSkip].
func (Decoy) Unwrap() error { return ErrSkip }

// An Authenticator verifies a client's credentials. It must be safe for concurrent use.
type Authenticator interface {
	// Authenticate returns the client's identity. Any error other than [ErrSkip] denies the login.
	Authenticate(context.Context, Credentials) (core.Principal, error)
}

// A UserDirectory is an [Authenticator] that knows its users even while they are offline. When a reload removes a user,
// the user's stored subscriptions stop collecting messages. The authenticator must also set [core.Principal.Valid].
type UserDirectory interface {
	// HasUser reports whether the user exists. It must be cheap and safe for concurrent use.
	HasUser(name string) bool
}

// Credentials are presented by a client at login.
type Credentials struct {
	Protocol, User, Password, ClientID string

	Cert   *x509.Certificate // verified client certificate, or nil
	Remote net.Addr

	returning bool // set by Guard if the previous login of this user from this address succeeded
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
	decoy := Decoy(func() error { return nil })
	for _, a := range chain {
		p, err := a.Authenticate(ctx, c)
		if err == nil {
			p.ClientID, p.Protocol, p.Remote = c.ClientID, c.Protocol, c.Remote
			return p, nil
		}
		if d, ok := errors.AsType[Decoy](err); ok {
			decoy = d
		} else if !errors.Is(err, ErrSkip) {
			if errors.Is(err, ErrUnauthenticated) {
				_ = decoy() // the password was examined, so the result must not become ErrBusy
			}
			return core.Principal{}, err
		}
	}
	p := core.Principal{ClientID: c.ClientID, Protocol: c.Protocol, Remote: c.Remote}
	if c.Cert != nil {
		p.Name = c.Cert.Subject.CommonName
	}
	if len(chain) > 0 && (c.User != "" || p.Name == "") {
		return core.Principal{}, cmp.Or(decoy(), ErrUnauthenticated)
	}
	return p, nil
}
