package bridge_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	goamqp "github.com/Azure/go-amqp"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins/plugintest"
)

// networkACL lets the bridges' user ann serve a mesh. Of the other users, only the responder may reply to anyone.
const networkACL = `
user ann
bridge
queue all *
topic readwrite #
user responder
queue all *
topic readwrite #
user requester
queue all requests
topic readwrite #
user eve
queue all requests
topic readwrite #
`

// member is a site of a network, with its AMQP listener.
type member struct {
	*site
	address string
	joined  atomic.Pointer[bridge.Plugin]
}

// Site implements core.Mesh. The engine is older than the plugin, so the member stands between them.
func (m *member) Site() string { return m.name }

// Pulls implements core.Mesh.
func (m *member) Pulls(site, queue string) bool { return m.joined.Load().Pulls(site, queue) }

// Spread implements core.Mesh.
func (m *member) Spread(ctx context.Context, queue string) { m.joined.Load().Spread(ctx, queue) }

// meshLinks returns the links that translate a default network connector of ActiveMQ.
func meshLinks() []bridge.Link {
	return []bridge.Link{{Direction: "in", Queue: ">", OnDemand: true}, {Direction: "out", Topic: "#"}}
}

func newMember(t *testing.T, name string, secured bool, tune ...func(*core.Options)) *member {
	m := new(member)
	m.joined.Store(bridge.New())
	s := newSite(t, name, append(tune, frontendtest.WithPlugins(bridge.New()), func(o *core.Options) { o.Mesh = m })...)
	if secured {
		s.host = plugintest.NewHost(logins{})
		s.allow(networkACL)
	}
	m.site = s
	m.address = s.listen("amqp")
	return m
}

// join gives the member the same links to each of the others, and waits until they are connected.
func (m *member) join(links []bridge.Link, others ...*member) {
	m.t.Helper()
	var remotes []bridge.Remote
	for _, other := range others {
		r := remoteAt(other.name, "amqp", other.address, slices.Clone(links)...)
		if !other.host.AuthRequired() {
			r.User, r.Password = "", ""
		}
		remotes = append(remotes, r)
	}
	m.connect(remotes...)
	m.joined.Store(m.plugin)
	m.await("all links to connect", func() bool {
		all := m.links()
		return len(all) > 0 && !slices.ContainsFunc(all, func(s bridge.Status) bool { return s.State == bridge.StateDisconnected })
	})
}

// newMesh returns n sites that have the meshLinks to each other.
func newMesh(t *testing.T, n int, secured bool, tune ...func(*core.Options)) (all []*member) {
	for i := range n {
		all = append(all, newMember(t, string(rune('a'+i)), secured, tune...))
	}
	for i, m := range all {
		m.join(meshLinks(), slices.Delete(slices.Clone(all), i, i+1)...)
	}
	return all
}

// application is an AMQP client.
type application struct {
	t       *testing.T
	conn    *goamqp.Conn
	session *goamqp.Session
}

// ctx returns the context for one operation. A deadline for all of them would fail a long test that is making progress.
func (a *application) ctx() context.Context {
	ctx, cancel := context.WithTimeout(a.t.Context(), patience)
	a.t.Cleanup(cancel)
	return ctx
}

func (m *member) login(user string) *application {
	m.t.Helper()
	a := &application{t: m.t}
	options := &goamqp.ConnOptions{SASLType: goamqp.SASLTypeAnonymous()}
	if m.host.AuthRequired() {
		options.SASLType = goamqp.SASLTypePlain(user, "secret")
	}
	conn, err := goamqp.Dial(a.ctx(), "amqp://"+m.address, options)
	check(m.t, err)
	m.t.Cleanup(func() { _ = conn.Close() })
	a.conn = conn
	a.session, err = conn.NewSession(a.ctx(), nil)
	check(m.t, err)
	return a
}

func (a *application) receiver(address string, o *goamqp.ReceiverOptions) *goamqp.Receiver {
	a.t.Helper()
	r, err := a.session.NewReceiver(a.ctx(), address, o)
	check(a.t, err)
	return r
}

// temporary creates a destination of the kind "queue" or "topic", and returns its receiver.
func (a *application) temporary(kind string) *goamqp.Receiver {
	a.t.Helper()
	return a.receiver("", &goamqp.ReceiverOptions{DynamicAddress: true, SourceCapabilities: []string{"temporary-" + kind}})
}

// trySend sends a text. The argument replyTo may be empty.
func (a *application) trySend(address, text, replyTo string) error {
	s, err := a.session.NewSender(a.ctx(), address, nil)
	if err != nil {
		return err
	}
	defer s.Close(a.ctx())
	m := &goamqp.Message{Value: text}
	if replyTo != "" {
		m.Properties = &goamqp.MessageProperties{ReplyTo: &replyTo}
	}
	return s.Send(a.ctx(), m, nil)
}

func (a *application) send(address, text, replyTo string) {
	a.t.Helper()
	check(a.t, a.trySend(address, text, replyTo))
}

// expect accepts the receiver's next message, which must have the given text, and returns its reply address.
func (a *application) expect(r *goamqp.Receiver, text string) (replyTo string) {
	a.t.Helper()
	m, err := r.Receive(a.ctx(), nil)
	check(a.t, err)
	check(a.t, r.AcceptMessage(a.ctx(), m))
	got := string(m.GetData())
	if m.Value != nil {
		got = fmt.Sprint(m.Value)
	}
	if got != text {
		a.t.Fatalf("got the message %q, want %q", got, text)
	}
	if m.Properties == nil || m.Properties.ReplyTo == nil {
		return ""
	}
	return *m.Properties.ReplyTo
}
