package plugins_test

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/plugins"
)

// Audit is an example authenticator, interceptor and observer. docs/advanced/plugins.md quotes its methods.
type Audit struct {
	token []byte
	log   *slog.Logger
}

var _ interface {
	plugins.Authenticator
	core.Interceptor
	event.Observer
} = (*Audit)(nil)

func (a *Audit) Authenticate(_ context.Context, c plugins.Credentials) (core.Principal, error) {
	if c.User != "auditor" {
		return core.Principal{}, plugins.ErrSkip
	}
	if subtle.ConstantTimeCompare([]byte(c.Password), a.token) != 1 {
		return core.Principal{}, plugins.ErrUnauthenticated
	}
	return core.Principal{Name: c.User}, nil
}

func (a *Audit) BeforePublish(_ context.Context, p core.Principal, to *core.Target, m *core.Message) error {
	if p.Name == "" {
		return errors.New("anonymous clients cannot publish")
	}
	if to.Queue == "orders-v1" {
		to.Queue = "orders"
	}
	m.Attributes = slices.DeleteFunc(m.Attributes, func(attr core.Attribute) bool { return attr.Name == "sender" })
	m.Attributes = append(m.Attributes, core.Attribute{Name: "sender", Type: "String", Value: []byte(p.Name)})
	return nil
}

func (a *Audit) Observe(e event.Event) {
	if e.Kind == event.DeadLettered {
		a.log.Warn("message dead-lettered", "queue", e.Queue, "id", e.ID)
	}
}

func Example() {
	ctx, audit := context.Background(), &Audit{token: []byte("secret"), log: slog.Default()}
	user, _ := plugins.Chain{audit}.Authenticate(ctx, plugins.Credentials{User: "auditor", Password: "secret"})
	to, m := core.Target{Queue: "orders-v1"}, core.Message{}
	err := audit.BeforePublish(ctx, user, &to, &m)
	fmt.Println(to.Queue, string(m.Attributes[0].Value), err)
	// Output: orders auditor <nil>
}
