package sqs

import (
	"context"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

// backend is a core client that acts with one user's permissions.
type backend struct {
	*core.Client
	user     string     // empty if anonymous
	messages messageOps // normally the embedded Client; tests replace it to inject failures
}

// messageOps is the part of core.Client that publishes, receives and settles messages.
type messageOps interface {
	Publish(ctx context.Context, name string, msgs []core.Message, out []core.Published) ([]core.Published, error)
	PublishEach(
		ctx context.Context, name string, msgs []core.Message, out []core.Published, errs []error,
	) ([]core.Published, []error, error)
	Receive(ctx context.Context, name string, o core.ReceiveOptions, out []core.Delivery) ([]core.Delivery, error)
	Settle(ctx context.Context, name string, s []core.Settlement, errs []error) ([]error, error)
}

func newBackend(b plugins.Broker, user string) *backend {
	client := b.Client(core.Principal{Name: user})
	return &backend{Client: client, user: user, messages: client}
}

// identify replaces req.client with a copy that also knows the connection's remote address. A copy is needed because
// all anonymous connections share the original req.client.
//
// If the peer's TLS certificate is its login, the name in the certificate becomes the user name.
func (req *request) identify() {
	c, ok := req.http.Conn().(*conn)
	if !ok {
		return
	}
	// The permissions of a revoked client stay limited.
	revoked := c.tracked != nil && c.tracked.client == c.own && c.tracked.ctx.Err() != nil
	if c.shared != req.client || revoked {
		own := *req.client
		p := req.client.Principal()
		if p.Name != "" {
			// A signed request is a login, so the core must note whether its user is listed. The key itself is checked
			// through trackedConn.Info: its removal must not look like that of its user.
			p.Valid = func() bool { return true }
		}
		if name, ok := c.CertificateUser(); ok {
			p.Name = name
		}
		p.Protocol = "sqs"
		p.Remote = c.RemoteAddr()
		own.Client = req.server.broker.Client(p)
		own.user = p.Name
		own.Activity = c.Activity()
		if own.messages == req.client.Client {
			own.messages = own.Client
		}
		c.shared = req.client
		c.own = &own
	}
	req.client = c.own
}
