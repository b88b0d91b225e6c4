package sigv4

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/internal/cowmap"
)

// Algorithm is the only supported signing algorithm.
const Algorithm = "AWS4-HMAC-SHA256"

// Time limits.
const (
	MaxSkew        = 15 * time.Minute   // allowed difference between client and server clocks
	MaxExpires     = 7 * 24 * time.Hour // maximum lifetime of a presigned URL
	defaultExpires = 15 * time.Minute   // lifetime of a presigned URL without X-Amz-Expires
)

// Kind classifies verification failures.
type Kind uint8

// Kinds of verification failure.
const (
	NoCredentials Kind = iota + 1 // the request is not signed
	UnknownKey                    // the access key is unknown, or a session token was sent despite RefuseTokens
	Mismatch                      // wrong signature, scope or time
	Incomplete                    // part of the signature is missing, malformed or unsupported
)

// Error is a verification failure. If AWS has an error message for the same failure, Text is that message. Text may
// include values from the request.
type Error struct {
	Kind Kind
	Text string
}

// Error returns the text.
func (e *Error) Error() string { return e.Text }

func refuse(k Kind, format string, args ...any) error {
	if len(args) > 0 {
		format = fmt.Sprintf(format, args...)
	}
	return &Error{Kind: k, Text: format}
}

const (
	textNoCredentials = "The request is not signed."
	textSignedHeaders = "SignedHeaders must be lowercase header names separated by semicolons."
	textUnknownKey    = "The security token included in the request is invalid."
	textMismatch      = "The request signature we calculated does not match the signature you provided. " +
		"Check your AWS Secret Access Key and signing method. Consult the service documentation for details."
)

// Header gives access to request headers. It is implemented by *fasthttp.RequestHeader.
type Header interface {
	// PeekAll returns all values of a header, ignoring the case of its name. The next call may overwrite the returned
	// slice, but each value in it stays valid until the request ends.
	PeekAll(name string) [][]byte
}

// Request holds the signed parts of an HTTP request, except the body.
type Request struct {
	Method []byte
	Path   []byte // as sent, still escaped
	Query  []byte // as sent, without the question mark
	Header Header
	// TLS is true if the request arrived over TLS. The body may then be unsigned, because TLS protects it from
	// tampering.
	TLS bool
}

// Options configures a Verifier.
type Options struct {
	Secrets map[string]string // maps access key IDs to secrets
	Service string            // service required in the credential scope, such as "sqs"
	Region  string            // region required in the credential scope; empty allows any
	// OtherServices lists further services that the scope may name. The caller then checks [Claim.CheckService].
	OtherServices []string
	// Covered lists lowercase names of headers that must be signed if present. Host must always be signed.
	Covered []string
	// RefuseTokens rejects requests with a session token. By default the token is ignored.
	RefuseTokens bool
}

// Verifier verifies signatures.
type Verifier struct {
	options Options
	keys    cowmap.Map[accessKey]
	signers cache
}

// accessKey is a configured access key. Its id field comes from Options.Secrets, so the string is safe to keep after a
// request ends. In contrast, the key ID that is parsed from a request points into the request's buffers and must not be
// kept.
type accessKey struct{ id, secret string }

// New returns a Verifier.
func New(o Options) (*Verifier, error) {
	if o.Service == "" {
		return nil, errors.New("sigv4: service name is required")
	}
	for id, secret := range o.Secrets {
		if !validID(id) {
			return nil, fmt.Errorf("sigv4: invalid access key ID %q", id)
		}
		if secret == "" {
			return nil, fmt.Errorf("sigv4: access key %s has no secret", id)
		}
	}
	return (&Verifier{options: o}).With(o.Secrets), nil
}

// With returns a copy of v with the given secrets, by access key ID. An empty secret removes its key.
func (v *Verifier) With(secrets map[string]string) *Verifier {
	keys := make(map[string]*accessKey, len(secrets))
	for id, secret := range secrets {
		keys[id] = nil
		if secret != "" {
			keys[id] = &accessKey{id, secret}
		}
	}
	return &Verifier{options: v.options, keys: v.keys.With(keys)}
}

// validID reports whether id can be represented in an Authorization header.
func validID(id string) bool {
	for i := range len(id) {
		if c := id[i]; c <= ' ' || c >= 0x7F || c == '/' || c == ',' || c == '=' {
			return false
		}
	}
	return id != ""
}

// Open is the first step of verification. It parses the request's signature into c, reusing c's buffers, and checks the
// access key, scope and time. Errors are of type *Error.
//
// After reading the body, call [Verifier.Verify] to check the signature itself.
func (v *Verifier) Open(c *Claim, r Request, now time.Time) error {
	c.reset(r)
	if err := c.read(); err != nil {
		return err
	}
	if sent := r.Header.PeekAll(headerHash); len(sent) > 0 && bytes.HasPrefix(sent[0], []byte(streamingPrefix)) {
		return refuse(Incomplete,
			"Streaming and chunked signatures are not supported: "+headerHash+
				" is '%s'. Send the hash of the whole body.", sent[0])
	}
	key := v.keys.Get(view(c.id))
	refusedToken := v.options.RefuseTokens && c.token
	if key == nil || refusedToken {
		return refuse(UnknownKey, textUnknownKey)
	}
	c.key = *key
	if err := v.checkScope(c); err != nil {
		return err
	}
	if err := v.checkSigned(c); err != nil {
		return err
	}
	return c.checkTime(now)
}

// CheckService returns an *Error if the request is signed for a different service.
func (c *Claim) CheckService(service string) error {
	if string(c.service) != service {
		return refuse(Mismatch, "Credential should be scoped to correct service: '%s'.", service)
	}
	return nil
}

func (v *Verifier) checkScope(c *Claim) error {
	if !slices.Contains(v.options.OtherServices, view(c.service)) {
		if err := c.CheckService(v.options.Service); err != nil {
			return err
		}
	}
	if v.options.Region != "" && string(c.region) != v.options.Region {
		return refuse(Mismatch, "Credential should be scoped to a valid region, not '%s'.", c.region)
	}
	if string(c.terminator) != scopeEnd {
		return refuse(Mismatch,
			"Credential should be scoped with a valid terminator: '"+scopeEnd+"', not '%s'.", c.terminator)
	}
	if string(c.date) != string(c.stamp[:len(c.date)]) {
		return refuse(Mismatch, "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from "+
			"HTTP: '%s' != '%s', from '%s'.",
			c.date, c.stamp[:dateBytes], c.stamp)
	}
	return nil
}

// checkSigned verifies that all required headers are signed.
func (v *Verifier) checkSigned(c *Claim) error {
	if !c.signs("host") {
		return refuse(Mismatch, "'Host' or ':authority' must be a 'SignedHeader' in the AWS Authorization.")
	}
	for _, name := range v.options.Covered {
		if len(c.request.Header.PeekAll(name)) > 0 && !c.signs(name) {
			return refuse(Mismatch, "'%s' must be a 'SignedHeader' in the AWS Authorization.", name)
		}
	}
	return nil
}

// checkTime verifies that the signature is neither expired nor dated in the future.
func (c *Claim) checkTime(now time.Time) error {
	const form = stampLayout
	if early := c.at.Add(-MaxSkew); now.Before(early) {
		return refuse(Mismatch, "Signature not yet current: %s is still later than %s (%s + 15 min.)",
			c.stamp, now.Add(MaxSkew).UTC().Format(form), now.UTC().Format(form))
	}
	if !c.presigned {
		if late := c.at.Add(MaxSkew); now.After(late) {
			return refuse(Mismatch, "Signature expired: %s is now earlier than %s (%s - 15 min.)",
				c.stamp, now.Add(-MaxSkew).UTC().Format(form), now.UTC().Format(form))
		}
		return nil
	}
	if late := c.at.Add(c.expires); now.After(late) {
		return refuse(Mismatch, "Signature expired: %s is now earlier than %s",
			late.UTC().Format(form), now.UTC().Format(form))
	}
	return nil
}

// Verify checks the signature of a request accepted by Open and returns the access key ID. Errors are of type
// *Error.
func (v *Verifier) Verify(c *Claim, body []byte) (id string, err error) {
	if err := c.hashBody(body); err != nil {
		return "", err
	}
	s, cached := v.signers.get(c)
	if !cached {
		s = newSigner(c.key.secret, c.date, c.region, c.service)
	}
	ok := c.matches(s, false)
	if !ok && hasDots(c.request.Path) {
		// Some SDKs normalize the path before signing it, so try the normalized path too.
		ok = c.matches(s, true)
	}
	if !ok {
		return "", refuse(Mismatch, textMismatch)
	}
	if !cached {
		v.signers.put(c, s)
	}
	return c.key.id, nil
}

// matches reports whether the computed signature equals the client's.
func (c *Claim) matches(s *signer, normalize bool) bool {
	c.buf = c.appendCanonical(c.buf[:0], normalize)
	sum := sha256.Sum256(c.buf)
	b := append(c.buf[:0], Algorithm+"\n"...)
	b = append(b, c.stamp[:]...)
	b = append(b, '\n')
	b = append(b, c.scope...)
	b = append(b, '\n')
	c.buf = hex.AppendEncode(b, sum[:])
	s.sign(c.computed[:0], c.buf)
	return c.wellFormed && hmac.Equal(c.computed[:], c.signature[:])
}
