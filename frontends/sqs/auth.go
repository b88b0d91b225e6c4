package sqs

import (
	"bytes"
	"errors"
	"net/url"
	"strings"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/sqs/internal/sigv4"
	"github.com/leasemq/broker/plugins"
)

// maxDiscardBytes is the largest request body that is read and discarded after authentication fails. Discarding the
// body lets the client reuse the connection. If the body is larger, the connection is closed.
const maxDiscardBytes = 64 << 10

// parameterBytes estimates the memory of a parsed query parameter, apart from its text.
const parameterBytes = 96

// unauthenticated is a metric label value. It is used instead of the action name if a request fails authentication.
const unauthenticated = "Unauthenticated"

func (s *server) setKeys(keys *keySet) {
	if s.keys.Swap(keys) == nil {
		close(s.keysSet)
	}
}

// certificateUser is [frontends.Conn.CertificateUser] for the request's connection.
func (req *request) certificateUser() (name string, ok bool) {
	if c, ok := req.http.Conn().(*conn); ok {
		return c.CertificateUser()
	}
	return "", false
}

// requiresLogin reports whether the request's connection needs a login even if there are no access keys.
func (req *request) requiresLogin() bool {
	c, ok := req.http.Conn().(*conn)
	return ok && req.server.requiresLogin(c)
}

func (s *server) requiresLogin(c *conn) bool {
	if c.RequiresLogin() {
		return true
	}
	return isSecured(&s.host) && !c.AllowsAnonymous()
}

// isSecured reports whether the broker has credentials, which close every listener except in development mode.
func isSecured(host *plugins.Host) bool { return !host.Dev && host.AuthRequired() }

// authenticate reads the body and verifies the request's signature, unless the client's certificate is its login.
//
// On success, it sets req.client to a core client with the signer's permissions. The action result is used only as a
// metric label. It is "Unauthenticated" if the signature is rejected.
func (req *request) authenticate() (action string, err error) {
	keys := req.server.keys.Load()
	switch user, byCertificate := req.certificateUser(); {
	case user != "":
		return "", req.admitUnsigned()
	case byCertificate:
		return unauthenticated, req.refuseLogin("The client certificate has no common name.")
	case keys == nil && req.requiresLogin():
		return unauthenticated, req.refuseLogin(
			"The listener requires a login, but there are no access keys. Add one with 'broker user key add NAME'.")
	case keys == nil:
		return "", req.admitUnsigned()
	}
	uri := req.http.URI()
	h := &req.http.Request.Header
	// The verifier keeps the parsed query parameters while the body arrives.
	queryBytes := parameterBytes * bytes.Count(uri.QueryString(), []byte{'&'})
	req.reservation.Account.Add(queryBytes)
	defer req.reservation.Account.Add(-queryBytes)
	signed := sigv4.Request{
		Method: req.http.Method(),
		Path:   uri.PathOriginal(),
		Query:  uri.QueryString(),
		Header: h,
		TLS:    frontends.IsTLS(req.http.Conn()),
	}
	if err := keys.Open(&req.claim, signed, req.server.host.Now()); err != nil {
		c, _ := req.http.Conn().(*conn)
		e, ok := errors.AsType[*sigv4.Error](err)
		if ok && e.Kind == sigv4.NoCredentials && c != nil && c.AllowsAnonymous() {
			return "", req.admitUnsigned()
		}
		req.skipBody()
		return unauthenticated, req.authFailure(err)
	}
	if err := req.readBody(); err != nil {
		return "", err
	}
	id, err := keys.Verify(&req.claim, req.body)
	if err != nil {
		return unauthenticated, req.authFailure(err)
	}
	key := *keys.byID.Get(id)
	if c, ok := req.http.Conn().(*conn); ok && c.shared != nil && c.shared.user == key.user {
		req.client = c.shared
	} else {
		req.client = newBackend(req.server.broker, key.user)
	}
	return "", req.track(key)
}

// refuseLogin refuses a request that no signature could authenticate.
func (req *request) refuseLogin(reason string) error {
	req.skipBody()
	req.recordFailedLogin("", "", reason)
	return fail(faultAccessDenied, "%s", reason)
}

// admitUnsigned reads the body of a request that needs no signature.
func (req *request) admitUnsigned() error {
	if err := req.checkSameSite(); err != nil {
		req.skipBody()
		req.identify()
		req.client.Audit(audit.Denied, "request.cross_site", string(req.http.Host()))
		return err
	}
	if err := req.track(signingKey{}); err != nil {
		req.skipBody()
		return err
	}
	if err := req.readBody(); err != nil {
		return err
	}
	return req.track(signingKey{}) // fails if signatures became required during the upload
}

// checkSameSite rejects requests that a browser sends on behalf of another website. Otherwise, on a broker that does
// not require signatures, any web page could make a visitor's browser purge a queue.
func (req *request) checkSameSite() error {
	if req.allowedOrigin() != nil {
		return nil
	}
	h := &req.http.Request.Header
	// Browsers send Sec-Fetch-Site only over TLS and to loopback addresses. Elsewhere, only Origin reveals the site.
	site := string(h.Peek("Sec-Fetch-Site"))
	origin := h.Peek("Origin")
	_, originHost, isURL := bytes.Cut(origin, []byte("://"))
	otherHost := isURL && !bytes.EqualFold(originHost, h.Host())
	foreign := otherHost || string(origin) == "null"
	foreignByOrigin := site == "" && foreign
	if site == "cross-site" || site == "same-site" || foreignByOrigin {
		return fail(faultAccessDenied, textCrossSite)
	}
	if !req.isOwnHost(h.Host()) && !req.isFromSDK() {
		return fail(faultAccessDenied,
			"The host %s is not allowed. Use localhost or an IP address, or set allowed_hosts or sqs.access_keys.",
			h.Host())
	}
	return nil
}

const textCrossSite = "Cross-site browser requests must be signed."

// isFromSDK reports whether the request has a form that AWS SDKs use and that no web page can produce. Such a request
// may name any host. Kubernetes needs this, because a name such as sqs.prod can also be a public domain.
//
// A script can set the headers of an SDK, including User-Agent, but cannot keep the browser from adding Origin to a
// POST. Some old browsers submit forms without Origin, but a form cannot set headers. A GET proves nothing.
func (req *request) isFromSDK() bool {
	h := &req.http.Request.Header
	if !h.IsPost() || h.Peek("Origin") != nil {
		return false
	}
	return h.Peek("Authorization") != nil || h.Peek("Amz-Sdk-Invocation-Id") != nil
}

// mayBeEmbedded reports whether an unsigned GET may come from an image or link on another website. Over plain HTTP,
// such a request has neither Origin nor Sec-Fetch-Site, but the website cannot change its User-Agent.
func (req *request) mayBeEmbedded() bool {
	h := &req.http.Request.Header
	return h.IsGet() && req.client.user == "" && bytes.HasPrefix(h.UserAgent(), []byte("Mozilla/")) &&
		h.Peek("Sec-Fetch-Site") == nil && req.allowedOrigin() == nil
}

// isOwnHost reports whether a request's Host header is a legitimate name for this server. The check prevents DNS
// rebinding, in which an attacker points their own domain at the broker's address.
//
// Requests over TLS need no check, because the broker's certificate is not valid for the attacker's domain.
func (req *request) isOwnHost(header []byte) bool {
	c, ok := req.http.Conn().(*conn)
	if !ok || c.checkedHost == string(header) {
		return true
	}
	host := string(header)
	ownName := frontends.IsOwnName(host, req.server.host.AllowedHosts) ||
		frontends.IsLANName(host, req.http.LocalAddr())
	if !ownName && !frontends.IsTLS(c) {
		base, err := url.Parse(req.server.config.URLBase)
		if err != nil || !strings.EqualFold(base.Hostname(), (&url.URL{Host: host}).Hostname()) {
			return false
		}
	}
	c.checkedHost = host
	return true
}

// skipBody discards a short request body so that the connection can be reused. If the body is long or cannot
// be read, the connection is closed after the response.
func (req *request) skipBody() {
	length := req.http.Request.Header.ContentLength() // -1 if chunked
	long := req.http.RequestBodyStream() != nil && (length < 0 || length > maxDiscardBytes)
	if long || req.readBody() != nil {
		closeAfter(req.http)
	}
}

// authFailure records a sigv4 error in the audit log and converts it to an SQS error.
func (req *request) authFailure(err error) error {
	var e *sigv4.Error
	if !errors.As(err, &e) {
		return err
	}
	// Write a fixed reason to the audit log instead of the error's text. That text can quote signed headers, such as a
	// session token.
	reason := "invalid signature"
	switch e.Kind {
	case sigv4.NoCredentials:
		reason = "unsigned request"
	case sigv4.UnknownKey:
		reason = "unknown access key or refused session token"
	}
	user := req.claim.KeyID()
	if key := req.server.keys.Load().byID.Get(user); key != nil {
		user = key.user // so that a trace of the user shows the failure
	}
	req.recordFailedLogin(req.claim.KeyID(), user, reason)
	switch e.Kind {
	case sigv4.NoCredentials:
		return fail(faultAccessDenied, "Access to the resource %s is denied.",
			req.urlBase()+string(req.http.URI().PathOriginal()))
	case sigv4.UnknownKey:
		return fail(faultUnknownKey, "%s", e.Text)
	case sigv4.Incomplete:
		return fail(faultIncompleteSignature, "%s", e.Text)
	}
	return fail(faultSignature, "%s", e.Text)
}

// recordFailedLogin reports a failed login to the audit log and to traces.
func (req *request) recordFailedLogin(keyID, user, reason string) {
	req.server.host.Audit.Record(audit.Entry{
		Kind: audit.LoginFailed, Protocol: "sqs", User: keyID, Remote: req.http.RemoteAddr(),
		Action: "login", Reason: reason,
	})
	req.activity = req.activity.Fork() // the connection may be logged in with another key
	req.activity.Claim(user, "")
	req.activity.Report(activity.Event{Kind: activity.LoginFailed, Reason: reason})
}
