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
	// ErrSkip means that an [Authenticator] does not recognize the credentials. A [Chain] then tries the next
	// authenticator.
	ErrSkip = errors.New("credentials not recognized")
	// ErrUnauthenticated reports invalid or missing credentials.
	ErrUnauthenticated = errors.New("authentication failed")
	// ErrUnavailable means that the login was neither accepted nor rejected, for example because an identity provider is
	// down. A frontend should tell the client to try again, not that its password is wrong.
	ErrUnavailable = errors.New("authentication is unavailable")
	// ErrBusy means that a login was refused because of overload, before its password was checked in any way. The
	// client has learned nothing about the password, so [Guard] does not count the login as a password guess. ErrBusy
	// wraps ErrUnavailable.
	ErrBusy = fmt.Errorf("%w: too many logins are waiting", ErrUnavailable)
)

// A Decoy is a dummy password check that keeps response times from revealing which users exist. For an unknown user, an
// authenticator returns a Decoy as its error, in place of [ErrSkip]. Calling the Decoy should take as long as checking
// a known user's password.
//
// A [Chain] calls the Decoy only when it is about to reject the login, so a login that a later authenticator accepts is
// not delayed.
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

// A UserDirectory is an [Authenticator] that can tell whether a user exists, even if that user is not connected. The
// broker calls HasUser to detect that a reload has removed a user, and then stops copying messages to that user's
// stored subscriptions. For the broker to detect removed users, the authenticator must also set [core.Principal.Valid]
// in the principals that it returns.
type UserDirectory interface {
	// HasUser reports whether the user exists. It must be cheap and safe for concurrent use.
	HasUser(name string) bool
}

// A SecretRecognizer is an [Authenticator] with secrets that are too random to guess. [Guard] does not throttle a login
// that presents one. The login must still pass Authenticate.
type SecretRecognizer interface {
	// RecognizesSecret reports whether the password is correct and was generated from at least 128 random bits. Calls are
	// not throttled, so it must be cheap, and must return false for every password that a person may have chosen.
	RecognizesSecret(Credentials) bool
}

// Credentials are presented by a client at login. A frontend gets them from frontends.Credentials, which applies the
// settings of the client's listener.
type Credentials struct {
	Protocol, User, Password, ClientID string

	Cert *x509.Certificate // verified client certificate, or nil
	// CertUser is the user that Cert names. It is empty unless the client's listener treats the certificate as a login.
	CertUser string
	Remote   net.Addr
	// AllowAnonymous means that the client's listener admits it if it presents no credentials.
	AllowAnonymous bool
	// RequireLogin means that the client must log in as a user, even if there is no authenticator.
	RequireLogin bool
	// TrustName means that the node takes the client for User, instead of an anonymous one, while there is no authenticator.
	TrustName bool

	returning bool // set by Guard if the previous login of this user from this address succeeded
}

// anonymous reports whether the client is admitted as the anonymous user, without asking any authenticator.
func (c *Credentials) anonymous() bool {
	return c.AllowAnonymous && c.User == "" && c.Password == "" && c.CertUser == ""
}

// Chain tries each authenticator in order, until one returns something other than [ErrSkip].
//
// If all return ErrSkip, the client is logged in as Credentials.CertUser, or rejected if that is empty.
//
// An empty chain admits every client and ignores user names. See also Credentials.AllowAnonymous and
// Credentials.RequireLogin.
type Chain []Authenticator

// Authenticate implements [Authenticator].
func (chain Chain) Authenticate(ctx context.Context, c Credentials) (core.Principal, error) {
	if c.anonymous() {
		chain = nil
	}
	decoy := Decoy(func() error { return nil })
	for _, a := range chain {
		p, err := a.Authenticate(ctx, c)
		if err == nil {
			p.ClientID = c.ClientID
			p.Protocol = c.Protocol
			p.Remote = c.Remote
			return p, nil
		}
		if d, ok := errors.AsType[Decoy](err); ok {
			decoy = d
		} else if !errors.Is(err, ErrSkip) {
			if errors.Is(err, ErrUnauthenticated) {
				// This authenticator rejected the password. If an earlier authenticator returned a Decoy, run the Decoy
				// now, so that the rejection takes the usual time. Ignore the Decoy's error, because it could be
				// ErrBusy. Guard does not count a login that fails with ErrBusy as a guess, and this wrong password
				// must count.
				_ = decoy()
			}
			return core.Principal{}, err
		}
	}
	needsUser := len(chain) > 0 || c.RequireLogin
	if needsUser && c.CertUser == "" {
		return core.Principal{}, cmp.Or(decoy(), ErrUnauthenticated)
	}
	return core.Principal{Name: c.CertUser, ClientID: c.ClientID, Protocol: c.Protocol, Remote: c.Remote}, nil
}

// RecognizesSecret implements [SecretRecognizer].
func (chain Chain) RecognizesSecret(c Credentials) bool {
	for _, a := range chain {
		if r, ok := a.(SecretRecognizer); ok && r.RecognizesSecret(c) {
			return true
		}
	}
	return false
}
