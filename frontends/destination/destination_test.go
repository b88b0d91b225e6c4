package destination_test

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	gostomp "github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/frontends/stomp"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// The STOMP client is anonymous.
const acl = `
queue all *
topic readwrite #
user ann
queue all work*
topic readwrite news/#
user bob
queue write temp/jms/*
topic read news/#
`

// node runs the STOMP frontend and a second frontend whose connections the test drives directly.
type node struct {
	t                     *testing.T
	engine                *core.Engine
	server                *destination.Server
	frontend              destination.Frontend
	stomp                 *stomp.Plugin
	stopSTOMP             func()
	stompAddress, address string
	accepted              chan *client
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func want(t *testing.T, err, target error) {
	t.Helper()
	if !errors.Is(err, target) {
		t.Fatalf("got error %v, want %v", err, target)
	}
}

func newNode(t *testing.T) *node {
	policy, err := access.Parse(strings.NewReader(acl))
	must(t, err)
	n, host := &node{t: t, stomp: stomp.New(), accepted: make(chan *client, 1)}, plugintest.NewHost()
	n.engine = frontendtest.NewEngine(t, frontendtest.WithPlugins(n.stomp), func(o *core.Options) {
		usertest.Of(o).Access = func() *access.Policy { return policy }
	})
	must(t, n.stomp.Init(host))
	addresses, stop := frontendtest.Serve(t, n.stomp, n.engine)
	n.server = destination.NewServer(destination.Options{
		Options: push.Options{
			Name: "jms", Host: host, Config: push.Config{MaxConnections: 100}, Broker: plugins.BrokerFor(n.stomp, n.engine),
			NewHandler: func(c *push.Conn) push.Handler { return &client{conn: c, node: n, done: make(chan struct{})} },
		},
		Frontend: &n.frontend, Origin: core.OriginPlugin,
		Sweep: func(push.Handler, int64) {},
	})
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	var serving sync.WaitGroup
	serving.Go(func() { _ = n.server.Serve(t.Context(), map[string]net.Listener{"jms": ln}) })
	t.Cleanup(serving.Wait)
	n.stompAddress, n.stopSTOMP, n.address = addresses["stomp"], stop, ln.Addr().String()
	return n
}

// client is a connection to the second frontend. It implements push.Handler.
type client struct {
	*destination.Conn
	conn  *push.Conn
	node  *node
	ready sync.WaitGroup // done when the login has finished
	done  chan struct{}
}

func (c *client) Info() plugins.ConnInfo { return plugins.ConnInfo{} }

func (c *client) Close(error) {
	c.conn.Lock()
	defer c.conn.Unlock()
	c.conn.StopLocked()
}

func (c *client) Serve() error {
	c.ready.Add(1)
	c.node.accepted <- c
	c.ready.Wait()
	<-c.conn.Context().Done()
	return io.EOF
}

func (c *client) Finish(error) {
	c.Close(nil)
	c.conn.WaitConsumers()
	if c.conn.Owner != nil {
		_ = c.conn.Owner.Release(nil)
	}
	c.Release()
	close(c.done)
}

func (c *client) hangUp() { c.Close(nil); <-c.done }

func (n *node) tryConnect(user, clientID, resumeID string) (*client, error) {
	socket, err := net.Dial("tcp", n.address)
	must(n.t, err)
	n.t.Cleanup(func() { _ = socket.Close() })
	c, principal := <-n.accepted, plugins.BrokerFor(n.stomp, n.engine).Client(core.Principal{Name: user})
	defer c.ready.Done()
	c.Conn = n.server.NewConn(c.conn, principal, destination.ConnOptions{ResumeID: resumeID, End: c.Close})
	if err := c.ClaimClientID(clientID); err != nil {
		return nil, err
	}
	return c, c.conn.BeginSession(principal)
}

func (n *node) connect(user, clientID string) *client {
	c, err := n.tryConnect(user, clientID, "")
	must(n.t, err)
	return c
}

func (n *node) connectWithID(user, resumeID string) *client {
	c, err := n.tryConnect(user, "", resumeID)
	must(n.t, err)
	return c
}

func (n *node) dialSTOMP(clientID string) *gostomp.Conn {
	conn, err := gostomp.Dial("tcp", n.stompAddress, gostomp.ConnOpt.Header("client-id", clientID))
	must(n.t, err)
	n.t.Cleanup(func() { _ = conn.MustDisconnect() })
	return conn
}

func (c *client) trySubscribe(n destination.Name, o destination.SubscribeOptions) (*destination.Subscription, error) {
	from, err := c.Source(n)
	if err != nil {
		return nil, err
	}
	return c.Subscribe(from, o)
}

func (c *client) subscribe(n destination.Name, o destination.SubscribeOptions) *destination.Subscription {
	c.node.t.Helper()
	s, err := c.trySubscribe(n, o)
	must(c.node.t, err)
	return s
}

func (c *client) send(n destination.Name, body string) error {
	targets, err := c.Targets(n)
	msgs := []core.Message{{Body: []byte(body)}}
	for _, to := range targets {
		if to.Topic == "" {
			_, err = c.conn.Client.Publish(c.conn.Context(), to.Queue, msgs, nil)
		} else {
			p := core.TopicPublish{Topic: to.Topic, Messages: msgs, From: c.Publisher(), Reply: to.Temporary}
			_, err = c.conn.Client.PublishTopic(c.conn.Context(), p, nil)
		}
		if err != nil {
			break
		}
	}
	return err
}

// expect receives all of the subscription's messages and compares their bodies.
func (c *client) expect(s *destination.Subscription, bodies ...string) []core.Delivery {
	t := c.node.t
	t.Helper()
	all, err := c.conn.Client.Receive(t.Context(), s.Queue, core.ReceiveOptions{Max: 10, Owner: c.conn.Owner}, nil)
	must(t, err)
	if !slices.EqualFunc(all, bodies, func(d core.Delivery, body string) bool { return string(d.Body) == body }) {
		t.Fatalf("received %d messages from %s, want %q", len(all), s.Queue, bodies)
	}
	return all
}

func nextSTOMP(t *testing.T, s *gostomp.Subscription, body string) {
	t.Helper()
	select {
	case m := <-s.C:
		if m.Err != nil || string(m.Body) != body {
			t.Fatalf("got %q, error %v; want %q", m.Body, m.Err, body)
		}
	case <-time.After(time.Minute):
		t.Fatalf("the STOMP client did not receive %q", body)
	}
}

func queue(text string) destination.Name {
	return destination.Name{Kind: destination.Queue, Text: text}
}

func topic(text string) destination.Name {
	return destination.Name{Kind: destination.Topic, Text: text}
}

func TestInvalidNamesAreRefused(t *testing.T) {
	c := newNode(t).connect("", "")
	for _, n := range []destination.Name{
		queue(""), queue("a.*"), queue("dsub/a/b"), queue("temp/jms/ID:1"), queue(","), topic("$SYS.a"), topic("a.>.b"),
		topic(strings.Repeat("a,", destination.MaxParts) + "a"),
	} {
		_, err := c.Targets(n)
		want(t, err, destination.ErrInvalid)
		_, err = c.trySubscribe(n, destination.SubscribeOptions{})
		want(t, err, destination.ErrInvalid)
	}
	want(t, c.send(topic("a.*"), ""), destination.ErrInvalid)
	for _, n := range []destination.Name{queue("a,b"), queue("temp/" + destination.NewToken()), topic("$temp." + destination.NewToken())} {
		_, err := c.trySubscribe(n, destination.SubscribeOptions{})
		want(t, err, destination.ErrInvalid)
	}
}

func TestTopicSubscriptions(t *testing.T) {
	n := newNode(t)
	c, other := n.connect("", ""), n.connect("", "")
	wild := c.subscribe(topic("news.*,sport"), destination.SubscribeOptions{NoLocal: true})
	virtual := c.subscribe(queue("Consumer.A.VirtualTopic.x"), destination.SubscribeOptions{})
	must(t, c.send(topic("news.a"), "own"))
	must(t, other.send(queue("topic://news.a, topic://VirtualTopic.x"), "both"))
	must(t, other.send(topic("sport"), "sport"))
	c.expect(wild, "both", "sport")
	c.expect(virtual, "both")
	must(t, wild.Close())
	_, err := c.conn.Client.Queue(t.Context(), wild.Queue)
	want(t, err, core.ErrNoQueue)
	_, err = n.connect("ann", "").trySubscribe(topic("news.a,sport"), destination.SubscribeOptions{})
	want(t, err, core.ErrForbidden)
}

func TestClientIDsAreSharedBetweenFrontends(t *testing.T) {
	n := newNode(t)
	n.dialSTOMP("taken")
	_, err := n.tryConnect("", "taken", "")
	want(t, err, destination.ErrClientIDInUse)

	old, err := n.tryConnect("ann", "id", "connection")
	must(t, err)
	_, err = n.tryConnect("ann", "id", "connection")
	must(t, err)
	<-old.done
}

func sessionIDs(t *testing.T, m plugins.SessionManager) (ids []string) {
	must(t, m.Sessions(context.Background(), "", func(s plugins.Session) bool { ids = append(ids, s.ID); return true }))
	return ids
}

func TestDurableSubscriptionsAreSharedBetweenFrontends(t *testing.T) {
	n := newNode(t)
	conn := n.dialSTOMP("id")
	_, err := conn.Subscribe("/topic/news.a", gostomp.AckClient,
		gostomp.SubscribeOpt.Header("activemq.subscriptionName", "s"), gostomp.SubscribeOpt.Header("selector", "color IS NULL"))
	must(t, err)
	must(t, conn.Disconnect())
	c := n.connect("", "id")
	must(t, c.send(topic("news.a"), "kept"))
	strict, err := selector.ParseStrict("color IS NULL")
	must(t, err)
	s := c.subscribe(topic("news.a"), destination.SubscribeOptions{Durable: "s", Selector: strict})
	c.expect(s, "kept")
	_, err = c.trySubscribe(topic("news.a"), destination.SubscribeOptions{Durable: "s"})
	want(t, err, destination.ErrInUse)
	want(t, c.DeleteDurable("s"), destination.ErrInUse)
	want(t, n.connect("ann", "").DeleteDurable("s"), destination.ErrClientID)

	c.subscribe(topic("news.b"), destination.SubscribeOptions{Durable: "t"})
	if a, b := sessionIDs(t, n.stomp), sessionIDs(t, &n.frontend); !slices.Equal(a, []string{"dsub/id/s"}) || !slices.Equal(b, []string{"dsub/id/t"}) {
		t.Errorf("the frontends list %q and %q, want each to list the subscription that it created", a, b)
	}
	n.stopSTOMP()
	if ids := sessionIDs(t, &n.frontend); len(ids) != 2 {
		t.Errorf("the only running frontend lists %q, want both subscriptions", ids)
	}
	must(t, s.Close())
	must(t, c.DeleteDurable("s"))
	want(t, c.DeleteDurable("s"), destination.ErrNotFound)
	must(t, n.frontend.DeleteSession(t.Context(), "dsub/id/t"))
	<-c.done
}

func TestTemporaryDestinations(t *testing.T) {
	for _, kind := range []destination.Kind{destination.TempQueue, destination.TempTopic} {
		n, name := newNode(t), destination.Name{Kind: kind, Text: "ID:a:1"}
		owner, bob := n.connectWithID("ann", "ID:a"), n.connect("bob", "")
		must(t, owner.CreateTemporary(name))
		var events []bool
		stop := n.server.WatchTemporaries(func(_ destination.Name, _ string, exists bool) { events = append(events, exists) })
		s := owner.subscribe(name, destination.SubscribeOptions{})

		want(t, n.connectWithID("ann", "ID:a").CreateTemporary(name), destination.ErrInUse)
		want(t, bob.DeleteTemporary(name), core.ErrForbidden)
		_, err := bob.trySubscribe(name, destination.SubscribeOptions{})
		want(t, err, core.ErrForbidden)
		want(t, n.connect("eve", "").send(name, "eve"), core.ErrForbidden)
		must(t, bob.send(name, "bob"))
		must(t, n.connect("ann", "").send(name, "ann"))
		conn := n.dialSTOMP("")
		must(t, conn.Send(name.ReplyTo(), "", []byte("stomp"), gostomp.SendOpt.Receipt))
		owner.expect(s, "bob", "ann", "stomp")

		want(t, owner.DeleteTemporary(name), destination.ErrInUse)
		must(t, s.Close())
		must(t, owner.DeleteTemporary(name))
		must(t, owner.CreateTemporary(name))
		owner.hangUp()
		want(t, bob.send(name, "late"), destination.ErrNotFound)
		must(t, conn.Send(name.ReplyTo(), "", []byte("late"), gostomp.SendOpt.Receipt))
		stop()
		if !slices.Equal(events, []bool{true, false, true, false}) {
			t.Errorf("the watcher saw %v, want two creations and deletions", events)
		}
	}
}

func TestTemporaryNamesAreReservedForTheirUser(t *testing.T) {
	for _, kind := range []destination.Kind{destination.TempQueue, destination.TempTopic} {
		n := newNode(t)
		first, next := destination.Name{Kind: kind, Text: "ID:a:1"}, destination.Name{Kind: kind, Text: "ID:a:2"}
		wantRefused := func() {
			t.Helper()
			for _, thief := range [][2]string{{"bob", "ID:b"}, {"bob", "ID"}, {"bob", "ID:a"}, {"bob", ""}, {"", "ID:a"}} {
				c := n.connectWithID(thief[0], thief[1])
				want(t, c.CreateTemporary(first), core.ErrForbidden)
				want(t, c.CreateTemporary(next), core.ErrForbidden)
				c.hangUp()
			}
		}
		owner := n.connectWithID("ann", "ID:a")
		must(t, owner.CreateTemporary(first))
		wantRefused()
		owner.hangUp()
		wantRefused()
		must(t, n.connectWithID("ann", "ID:a").CreateTemporary(first))
	}
}

func TestUsersHaveSeparateDurableSubscriptionsAndDedupIDs(t *testing.T) {
	n := newNode(t)
	ann, bob := n.connect("ann", "id"), n.connect("bob", "id")
	for _, global := range []bool{false, true} {
		o := destination.SubscribeOptions{Durable: "s", Global: global, NoLocal: !global}
		own, other := ann.subscribe(topic("news.x"), o), bob.subscribe(topic("news.x"), o)
		if own.Queue == other.Queue {
			t.Errorf("both users have the queue %s", own.Queue)
		}
		must(t, ann.send(topic("news.x"), "from ann"))
		bob.expect(other, "from ann")
	}
	if id := ann.DedupID("1"); id == bob.DedupID("1") || id == ann.DedupID("2") || id != n.connect("ann", "").DedupID("1") {
		t.Error("a deduplication ID must depend on the user and the client's ID, and on nothing else")
	}
	if id := ann.DedupID("1"); n.connect("", "").DedupID(id) == id || !strings.Contains(id, " ") {
		t.Errorf("an anonymous client or an SQS client can send the ID %q", id)
	}
}

func TestUserWithoutPermissionsReservesNoConnectionID(t *testing.T) {
	n, name := newNode(t), destination.Name{Kind: destination.TempTopic, Text: "ID:a:1"}
	eve := n.connectWithID("eve", "ID:a")
	must(t, eve.CreateTemporary(name))
	eve.hangUp()
	must(t, n.connectWithID("ann", "ID:a").CreateTemporary(name))
	want(t, n.connectWithID("eve", "ID:a").CreateTemporary(name), core.ErrForbidden)
}

func TestReplyToSTOMPClient(t *testing.T) {
	n := newNode(t)
	c, conn := n.connect("ann", ""), n.dialSTOMP("")
	work := c.subscribe(queue("work"), destination.SubscribeOptions{})
	for _, replyTo := range []string{"/temp-queue/r", "/temp-topic/r"} {
		replies, err := conn.Subscribe(replyTo, gostomp.AckAuto)
		must(t, err)
		must(t, conn.Send("/queue/work", "", []byte("request"), gostomp.SendOpt.Receipt, gostomp.SendOpt.Header("reply-to", replyTo)))
		var header string
		c.expect(work, "request")[0].Attributes(func(a core.Attribute) bool {
			if a.Name == "reply-to" {
				header = string(a.Value)
			}
			return true
		})
		name, ok := destination.ParseReplyTo(header)
		if !ok || name.ReplyTo() != header {
			t.Fatalf("ParseReplyTo(%q) = %v, %v; want a name that maps back to the header", header, name, ok)
		}
		must(t, c.send(name, "reply"))
		nextSTOMP(t, replies, "reply")
	}
}

// noCredit is the sink of a client that accepts no messages.
type noCredit struct{ push.Sink }

func (noCredit) CreditLocked() (int, int64) { return 0, 0 }
func (noCredit) Done(error)                 {}

func TestExclusiveConsumerBlocksOtherFrontends(t *testing.T) {
	n := newNode(t)
	c, conn := n.connect("", ""), n.dialSTOMP("")
	s := c.subscribe(queue("work"), destination.SubscribeOptions{Exclusive: true})
	_, err := s.Consume(noCredit{})
	must(t, err)
	waiting, err := conn.Subscribe("/queue/work", gostomp.AckAuto)
	must(t, err)
	for range 20 {
		must(t, conn.Send("/queue/work", "", []byte("exclusive"), gostomp.SendOpt.Receipt))
		c.expect(s, "exclusive")
	}
	c.hangUp()
	nextSTOMP(t, waiting, "exclusive")
}

func TestNewSubscriptionReceivesRetainedMessagesInSeveralBatches(t *testing.T) {
	n := newNode(t)
	ann, bodies := n.connect("ann", ""), []string{}
	for _, level := range []string{"a", "b", "c"} {
		bodies = append(bodies, strings.Repeat(level, 40<<10))
		p := core.TopicPublish{Topic: "news/" + level, Retain: true, Messages: []core.Message{{Body: []byte(bodies[len(bodies)-1])}}}
		_, err := ann.conn.Client.PublishTopic(t.Context(), p, nil)
		must(t, err)
	}
	ann.expect(ann.subscribe(topic("news.*"), destination.SubscribeOptions{}), bodies...)
}

func TestStoredSubscriptionsDiscardNothingByDefault(t *testing.T) {
	c := newNode(t).connect("", "id")
	for _, o := range []destination.SubscribeOptions{{Durable: "d"}, {Durable: "d", Global: true}, {Durable: "d.fifo"}, {Queue: "named"}} {
		cfg, err := c.subscribe(topic("t"), o).QueueConfig()
		must(t, err)
		if cfg.MaxMessages != 0 || cfg.MaxBytes != 0 || cfg.Retention != 0 || cfg.IdleExpiry != 0 || cfg.ContentDedup {
			t.Errorf("the subscription %+v has settings that discard messages: %+v", o, cfg)
		}
	}
}

func TestFIFOQueueKeepsEqualBodiesFromSTOMP(t *testing.T) {
	n := newNode(t)
	c, sender := n.connect("", ""), n.dialSTOMP("sender")
	_, _, err := c.conn.Client.Declare(t.Context(), "hashed.fifo", settings.QueueConfig{Kind: settings.KindFIFO, ContentDedup: true})
	must(t, err)
	for _, name := range []string{"new.fifo", "hashed.fifo"} {
		for range 2 {
			must(t, sender.Send("/queue/"+name, "", []byte("open"), gostomp.SendOpt.Receipt, gostomp.SendOpt.Header("JMSXGroupID", "door")))
		}
		c.expect(c.subscribe(queue(name), destination.SubscribeOptions{}), "open", "open")
	}
}
