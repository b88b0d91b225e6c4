package openwire_test

import (
	"bytes"
	"compress/zlib"
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

const (
	classSecurity = "java.lang.SecurityException"
	classResource = "javax.jms.ResourceAllocationException"
)

type anyUser struct{}

func (anyUser) Authenticate(_ context.Context, c plugins.Credentials) (core.Principal, error) {
	return core.Principal{Name: c.User}, nil
}

// startWithUsers starts a frontend with a client budget of the given size. The user "none" has no permissions, and the
// user "few" has a quota of one queue.
func startWithUsers(t *testing.T, capacity int64) (*fixture, *budget.Pool) {
	policy, err := access.Parse(strings.NewReader("user ann\nqueue all q*\nuser bob\nqueue all *"))
	p, host := openwire.New(), plugintest.NewHost(anyUser{})
	p.Config().(*openwire.Config).Listen, host.Memory = ":0", budget.NewPool(capacity, slog.New(slog.DiscardHandler))
	if err != nil || p.Init(host) != nil {
		t.Fatal("cannot start the frontend", err)
	}
	f := &fixture{t: t, acl: new(atomic.Pointer[access.Policy])}
	f.acl.Store(policy)
	quotas := &quota.Policy{Override: func(user string, r quota.Resource) *int64 {
		if user == "few" && r == quota.Queues {
			return new(int64(1))
		}
		return nil
	}}
	engine := frontendtest.NewEngine(t, frontendtest.WithPlugins(p), func(o *core.Options) {
		usertest.Of(o).Access, usertest.Of(o).Limits = f.acl.Load, func() *quota.Policy { return quotas }
	})
	addresses, _ := frontendtest.Serve(t, p, engine)
	f.core, f.address = engine.Client(core.Principal{Broker: true}), addresses["openwire"]
	return f, host.Memory
}

func (f *fixture) login(user string) client { return f.connectAs(wire.ConnectionInfo{UserName: user}) }

func (c client) createTopic(n int) (wire.Destination, error) {
	d := wire.Destination{Kind: wire.TempTopic, Name: fmt.Sprint(c.Producer.ConnectionID, ":", n)}
	return d, c.Request(&wire.DestinationInfo{Destination: d})
}

// This test must not run in parallel with others, because it measures the allocations of the process.
func TestDeniedMessageIsNeitherInflatedNorBuffered(t *testing.T) {
	f, _ := startWithUsers(t, 1<<30)
	const size = 4 << 20
	text := strings.Repeat("é", size/2)
	var content bytes.Buffer
	w := zlib.NewWriter(&content)
	_, _ = w.Write(wire.AppendText(nil, text)) // writing to a buffer never fails
	_ = w.Close()
	send := func(c client) (allocated uint64, err error) {
		m := c.Text(openwiretest.Queue("q"), "")
		m.Compressed, m.Content = true, content.Bytes()
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err = c.Request(m)
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc, err
	}
	none, ann := f.login("none"), f.login("ann")
	allocated, err := send(none)
	wantException(t, err, classSecurity)
	if allocated > size/2 {
		t.Errorf("a denied send allocated %d bytes", allocated)
	}
	none.do(none.tx(1, wire.TxBegin))
	m := none.Text(openwiretest.Queue("q"), "x")
	m.TransactionID = none.txID(1)
	wantException(t, none.Request(m), classSecurity)

	if _, err := send(ann); err != nil {
		t.Fatal(err)
	}
	ann.consume(openwiretest.Queue("q"), 1)
	if got, _ := wire.DecodeText(ann.next().Message.Content); string(got) != text {
		t.Errorf("received %d bytes that differ from the %d that were sent", len(got), len(text))
	}
}

func TestEachUserHasAShareOfTemporaryDestinations(t *testing.T) {
	const share = 128
	f, _ := startWithUsers(t, share*8<<10)
	create := func(c client, n int, class string) {
		t.Helper()
		if _, err := c.createTopic(n); class != "" {
			wantException(t, err, class)
		} else if err != nil {
			t.Fatal(err)
		}
	}
	first, second := f.login("none"), f.login("none")
	for i := range share {
		create(first, i, "")
	}
	create(second, 0, classResource)
	create(f.login("ann"), 0, "")
	first.do(&wire.DestinationInfo{Operation: wire.DestinationRemove, Destination: wire.Destination{Kind: wire.TempTopic, Name: string(first.Producer.ConnectionID) + ":0"}})
	create(second, 0, "")

	few := f.login("few")
	create(few, 0, "")
	create(few, 1, classResource)
}

func TestAdvisoriesArePacedAndFollowPermissions(t *testing.T) {
	f, memory := startWithUsers(t, 1<<30)
	const count = 500
	none := f.connectAs(wire.ConnectionInfo{UserName: "none", ConnectionID: wire.ConnectionID(strings.Repeat("x", 200))})
	for i := range count {
		if _, err := none.createTopic(i); err != nil {
			t.Fatal(err)
		}
	}
	advisories := openwiretest.Topic("ActiveMQ.Advisory.TempTopic")
	expect := func(c client, d wire.Destination, op wire.DestinationOperation) {
		t.Helper()
		if got, _ := c.next().Message.DataStructure.(*wire.DestinationInfo); got == nil || got.Destination != d || got.Operation != op {
			t.Fatalf("received %+v, want operation %d on %v", got, op, d)
		}
	}

	// ann may not send to these topics. She learns only of the one that a request names, and then of its deletion.
	ann, bob := f.login("ann"), f.login("bob")
	ann.consume(advisories, 1)
	ann.consume(openwiretest.Queue("q"), 1)
	request := bob.Text(openwiretest.Queue("q"), "request")
	request.ReplyTo = wire.Destination{Kind: wire.TempTopic, Name: string(none.Producer.ConnectionID) + ":7"}
	bob.do(request)
	expect(ann, request.ReplyTo, wire.DestinationAdd)
	ann.expect("request")
	none.do(&wire.DestinationInfo{Operation: wire.DestinationRemove, Destination: request.ReplyTo})
	expect(ann, request.ReplyTo, wire.DestinationRemove)

	// bob learns of all of them, a few at a time.
	info := &wire.ConsumerInfo{Header: wire.Header{ResponseRequired: true}, Destination: advisories}
	info.ConsumerID.ConnectionID = bob.Producer.ConnectionID
	before, most := memory.Stats().Used, int64(0)
	if err := bob.Write(info); err != nil {
		t.Fatal(err)
	}
	for seen := map[wire.Destination]bool{}; len(seen) < count-1; most = max(most, memory.Stats().Used-before) {
		cmd, err := bob.Read(time.Now().Add(openwiretest.Timeout))
		if err != nil {
			t.Fatalf("after %d advisories: %v", len(seen), err)
		}
		if d, ok := cmd.(*wire.MessageDispatch); ok {
			seen[d.Message.DataStructure.(*wire.DestinationInfo).Destination] = true
		}
	}
	if most > budget.SmallBytes {
		t.Errorf("the list of destinations took %d bytes of the subscriber's memory", most)
	}
}

func TestFIFOQueueDeduplicatesPerUser(t *testing.T) {
	f, _ := startWithUsers(t, 1<<30)
	for _, user := range []string{"ann", "bob", "ann"} {
		c := f.login(user)
		m := c.Text(openwiretest.Queue("q.fifo"), user)
		m.GroupID, m.MessageID.ProducerID.ConnectionID = "g", "the same"
		c.do(m)
	}
	f.wantMessages("q.fifo", 2, 0)
}

func TestAdvisoriesPrecedeResponses(t *testing.T) {
	f, _ := startWithUsers(t, 1<<30)
	const count = 200 // more than one socket write holds
	ann, responder := f.login("ann"), f.login("ann")
	create := func(n int) {
		if _, err := ann.createTopic(n); err != nil {
			t.Fatal(err)
		}
	}
	// With a wait of zero, Receive returns only the dispatches that arrived before the latest response.
	wantReceived := func(n int) {
		t.Helper()
		for i := range n {
			if d, _ := responder.Receive(0); d == nil {
				t.Fatalf("%d of %d advisories preceded the response", i, n)
			}
		}
	}
	for i := range count {
		create(i)
	}
	responder.consume(openwiretest.Topic("ActiveMQ.Advisory.TempTopic"), 1)
	wantReceived(count)
	create(count)
	responder.do(&wire.FlushCommand{})
	wantReceived(1)
}
