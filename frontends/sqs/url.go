package sqs

import (
	"bytes"
	"net"
	"net/url"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// fifoSuffix is required in FIFO queue names and forbidden in others.
const fifoSuffix = ".fifo"

// maxQueueName is the maximum length of a queue name, including fifoSuffix.
const maxQueueName = 80

// validQueueName reports whether AWS allows the name. Only such a queue can be created through SQS.
func validQueueName(name string) bool {
	return len(name) <= maxQueueName && awswire.ValidName(strings.TrimSuffix(name, fifoSuffix))
}

// usable reports whether name can be the name of an ordinary queue. SQS clients can use all of those, whichever protocol
// created them.
func (req *request) usable(name string) bool {
	if validQueueName(name) {
		return true
	}
	return settings.ValidQueueName(name) && !req.client.ReservedQueue(name)
}

// isAccount reports whether s is a 12-digit account ID.
func isAccount(s string) bool {
	return len(s) == 12 && !strings.ContainsFunc(s, func(r rune) bool { return r < '0' || r > '9' })
}

// queueName extracts the queue name from the QueueUrl parameter, which holds either a URL or a bare name. In a
// URL, the name is percent-encoded.
//
// The host and any path prefix are ignored, because clients may use proxies and aliases. An account ID in the URL must
// match sqs.account.
func (req *request) queueName() (string, error) {
	escaped, account := splitQueueURL(req.params.queueURL)
	name := string(escaped) // copied because the core may retain it
	if len(escaped) < len(req.params.queueURL) {
		name = match.Unescape(name)
	}
	if !req.usable(name) {
		return "", core.ErrNoQueue
	}
	return name, req.checkAccount(account)
}

// checkAccount fails unless the account ID in a request is absent or equals the sqs.account setting.
//
// A mismatch usually means that a client still uses its old AWS queue URLs. Many clients do not show the text of
// QueueDoesNotExist, so the first mismatch is also logged for the operator.
func (req *request) checkAccount(account text) error {
	o := &req.server.config
	if account == nil || account.view() == o.Account || o.lenient() {
		return nil
	}
	req.server.accountWarning.Do(func() {
		req.server.host.Logger.Warn("queue not found: requested account differs from sqs.account",
			"account", string(account[:min(len(account), 12)]), "sqs.account", o.Account)
	})
	return fail(faultNoQueue, "%s%s", noQueueJSON, req.server.endpoint.AccountMismatch())
}

// splitQueueURL extracts the queue name and account ID from a queue URL that ends in /ACCOUNT/NAME. The account is nil
// if the URL has none.
func splitQueueURL(u text) (name, account text) {
	if i := bytes.Index(u, []byte("://")); i >= 0 {
		u = u[i+3:]
		if i = bytes.IndexByte(u, '/'); i < 0 {
			return nil, nil // the URL has only a host, so it names no queue
		}
		u = u[i:]
	}
	u = bytes.TrimRight(u, "/")
	i := bytes.LastIndexByte(u, '/')
	name = u[i+1:]
	for i > 0 { // a client that builds its own URL may not encode the slashes in a name
		start := bytes.LastIndexByte(u[:i], '/')
		if account = u[start+1 : i]; isAccount(account.view()) {
			return u[i+1:], account
		}
		i = start
	}
	return name, nil
}

// isQueuePath reports whether path names a queue, that is, whether it ends in /ACCOUNT/NAME.
func isQueuePath(path []byte) bool {
	_, account := splitQueueURL(text(path))
	return account != nil
}

// queueURL returns a URL at which the requesting client can reach the queue.
func (req *request) queueURL(name string) string {
	return req.urlBase() + "/" + req.server.config.Account + "/" + url.PathEscape(name)
}

// urlBase returns the scheme and host of the URLs that only the caller gets. It can follow the caller's headers, because
// a false one misleads nobody else.
func (req *request) urlBase() string {
	if base := req.server.config.URLBase; base != "" {
		return base
	}
	host := string(req.http.Host())
	if host == "" { // HTTP/1.0 clients may omit the Host header
		host = req.http.LocalAddr().String()
	}
	if req.forwardedFromHTTPS() {
		return "https://" + host
	}
	return req.scheme() + host
}

// forwardedFromHTTPS reports whether X-Forwarded-Proto says that the client used HTTPS to reach the first proxy.
func (req *request) forwardedFromHTTPS() bool {
	first, _, _ := bytes.Cut(req.http.Request.Header.Peek("X-Forwarded-Proto"), []byte(","))
	return bytes.EqualFold(bytes.TrimSpace(first), []byte("https"))
}

func (req *request) scheme() string {
	if frontends.IsTLS(req.http.Conn()) {
		return "https://"
	}
	return "http://"
}

// trustedURLBase is like urlBase for the URLs that others will visit, which the client must not choose.
func (req *request) trustedURLBase() string {
	s := req.server
	if s.config.URLBase != "" {
		return s.config.URLBase
	}
	return req.scheme() + trustedHost(string(req.http.Host()),
		req.http.LocalAddr().String(), s.host.AllowedHosts, s.keys.Load() == nil)
}

// trustedHost returns the local address of a connection, with the name in the Host header if the operator has listed that.
//
// An open broker, which has no access keys, accepts any local name or private address with any port, so that it needs no
// settings in a container.
func trustedHost(header, local string, listed []string, open bool) string {
	u, err := url.Parse("//" + header)
	if err != nil || u.Host != header || u.Hostname() == "" {
		return local
	}
	name := u.Hostname()
	ip := net.ParseIP(name)
	if open && frontends.IsOwnName(name, listed) && (ip == nil || ip.IsLoopback() || ip.IsPrivate()) {
		return header
	}
	localIP, port, _ := net.SplitHostPort(local)
	loopback := name == "localhost" && net.ParseIP(localIP).IsLoopback()
	if frontends.IsListedName(name, listed) || loopback {
		return net.JoinHostPort(name, port)
	}
	return local
}

// parseARN returns the queue name in arn and whether the ARN is valid for the configured region and account. ElasticMQ
// reads only the name, and does not require the other fields.
func (c *Config) parseARN(arn string) (name string, ok bool) {
	parts := awswire.SplitARN(arn)
	name = parts[len(parts)-1]
	if c.lenient() {
		return name, true
	}
	return name, isQueueARN(arn) && (c.Region == "" || parts[3] == c.Region) && parts[4] == c.Account
}
