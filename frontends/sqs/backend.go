package sqs

import (
	"context"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

// backend is a core client that acts with one user's permissions.
type backend struct {
	*core.Client
	user     string     // access key ID; empty if anonymous
	messages messageOps // normally the embedded Client; tests replace it to inject failures
}

// messageOps is the part of core.Client that publishes, receives and settles messages.
type messageOps interface {
	Publish(ctx context.Context, name string, msgs []core.Message, out []core.Published) ([]core.Published, error)
	Receive(ctx context.Context, name string, o core.ReceiveOptions, out []core.Delivery) ([]core.Delivery, error)
	Settle(ctx context.Context, name string, s []core.Settlement, errs []error) ([]error, error)
}

func newBackend(b plugins.Broker, user string) *backend {
	client := b.Client(core.Principal{Name: user})
	return &backend{Client: client, user: user, messages: client}
}
