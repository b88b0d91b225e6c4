package bridge_test

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/internal/testing/tier"
)

// mqttPair is a site with MQTT links to another, over a connection that a test can cut. On both sites, the queue "seen"
// gets every message below t/.
type mqttPair struct {
	local, far *site
	settings   bridge.Remote

	mu          sync.Mutex
	address     string // of the far site; empty during a cut
	conns       []net.Conn
	dials       atomic.Int32
	saved       string
	loseConnack atomic.Bool // the next connection ends when the far site accepts the login
}

func newMQTTPair(t *testing.T, links ...bridge.Link) *mqttPair {
	p := &mqttPair{local: newSite(t, "local")}
	p.local.subscribe("seen", "t/#")
	p.replaceFar()
	p.heal()
	p.settings = remoteAt("far", "mqtt", serve(t, p.relay), links...)
	return p
}

// directed returns links for t/# in the directions of "in", "out" or "both".
func directed(directions string) (links []bridge.Link) {
	for _, direction := range []string{"in", "out"} {
		if directions == direction || directions == "both" {
			links = append(links, bridge.Link{Direction: direction, Topic: "t/#"})
		}
	}
	return links
}

// replaceFar makes the far site one without any data, from the next call of heal on.
func (p *mqttPair) replaceFar() {
	p.far = newSite(p.local.t, "far")
	p.far.subscribe("seen", "t/#")
	p.saved = p.far.listen("mqtt")
}

func (p *mqttPair) relay(near net.Conn) {
	p.mu.Lock()
	far, err := net.Dial("tcp", p.address)
	if err == nil {
		p.conns = append(p.conns, near, far)
		p.dials.Add(1)
	}
	p.mu.Unlock()
	if err != nil {
		return
	}
	var other sync.WaitGroup
	other.Go(func() {
		if p.loseConnack.Swap(false) {
			_, _ = far.Read(make([]byte, 1))
		} else {
			_, _ = near.(*net.TCPConn).ReadFrom(far)
		}
		near.Close()
	})
	_, _ = far.(*net.TCPConn).ReadFrom(near)
	far.Close()
	other.Wait()
}

// start starts the links, and waits until they are connected and have subscribed.
func (p *mqttPair) start() {
	p.local.t.Helper()
	p.local.connect(p.settings)
	p.local.await("a connection", func() bool {
		links := p.local.links()
		return len(links) > 0 && !slices.ContainsFunc(links, func(l bridge.Status) bool { return l.State == bridge.StateDisconnected })
	})
	incoming := slices.DeleteFunc(slices.Clone(p.settings.Links), func(l bridge.Link) bool { return l.Direction != "in" || l.QoS != nil })
	p.far.await("the subscriptions", func() bool {
		n := 0
		for _, queue := range p.far.bound() {
			if bindings, _ := p.far.client.Bindings(p.far.t.Context(), queue, "", 100); strings.HasPrefix(queue, "mqtt") {
				n += len(bindings)
			}
		}
		return n >= len(incoming) || p.settings.CleanSession
	})
}

func (p *mqttPair) cut() {
	p.local.t.Helper()
	p.mu.Lock()
	p.address = ""
	for _, c := range p.conns {
		c.Close()
	}
	p.mu.Unlock()
	p.local.awaitState(bridge.StateDisconnected, "")
}

func (p *mqttPair) heal() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.address = p.saved
}

// mqttPublish returns what the MQTT frontend makes of a PUBLISH packet.
func mqttPublish(topic, body string, qos int, retain bool, attributes ...core.Attribute) core.TopicPublish {
	attributes = append(attributes, property(message.PropertyQoS, fmt.Sprint(qos)))
	if retain {
		attributes = append(attributes, property(message.PropertyRetain, "true"))
	}
	m := core.Message{Body: []byte(body), Origin: core.OriginMQTT, Attributes: attributes}
	return core.TopicPublish{Topic: topic, Messages: []core.Message{m}, Retain: retain, Unreliable: qos == 0}
}

func (s *site) publish(publishes ...core.TopicPublish) {
	s.t.Helper()
	for batch := range slices.Chunk(publishes, 1000) {
		tx := s.client.Begin()
		for _, p := range batch {
			check(s.t, tx.PublishTopic(p))
		}
		_, err := tx.Commit(s.t.Context())
		check(s.t, err)
	}
}

func (s *site) retain(topic, body string, qos int) {
	s.t.Helper()
	s.publish(mqttPublish(topic, body, qos, true))
}

// awaitRetained waits until the site has exactly the given retained messages.
func (s *site) awaitRetained(want map[string]string) {
	s.t.Helper()
	// Each further topic starts a new wait, because a large copy can take long on a busy machine. The pause keeps the scans from
	// taking the processor from that copy.
	got := map[string]string{}
	for most, equal := 0, false; !equal; most = len(got) {
		s.await(fmt.Sprintf("the retained messages %.300s", fmt.Sprint(want)), func() bool {
			time.Sleep(time.Duration(len(got)) * 50 * time.Microsecond)
			clear(got)
			check(s.t, s.client.Retained().Visit(s.t.Context(), "#", "", func(topic string, m *core.Stored) bool {
				got[topic] = string(m.Body)
				return true
			}))
			equal = maps.Equal(got, want)
			return equal || len(got) > most
		})
	}
}

func TestQoSIsAMaximum(t *testing.T) {
	each(t, []string{"in", "out"}, func(t *testing.T, direction string) {
		p := newMQTTPair(t, bridge.Link{Direction: direction, Topic: "t/1"}, bridge.Link{Direction: direction, Topic: "t/0", QoS: new(0)})
		source, target := p.local, p.far
		if direction == "in" {
			source, target = target, source
		}
		source.retain("t/0", "start", 1)
		p.start()
		target.holds("seen", 1)
		for i, c := range []struct {
			topic     string
			qos, want int
		}{{"t/1", 0, 0}, {"t/1", 1, 1}, {"t/1", 2, 2}, {"t/0", 1, 0}} { // between LeaseMQ brokers, a message keeps QoS 2
			source.publish(mqttPublish(c.topic, "m", c.qos, false))
			if got := target.holds("seen", i+2)[i+1].QoS(); int(got) != c.want {
				t.Errorf("%+v: got QoS %d", c, got)
			}
		}
	})
}

func TestOrderHoldsAcrossQoSLevels(t *testing.T) {
	each(t, []string{"in", "out"}, func(t *testing.T, direction string) {
		p := newMQTTPair(t, directed(direction)...)
		source, target := p.local, p.far
		if direction == "in" {
			source, target = target, source
		}
		// As in an MQTT session, each QoS has a queue, and the sequence numbers give the order.
		target.subscribe("qos0", "t/0")
		target.subscribe("qos1", "t/1")
		source.retain("t/start", "start", 1)
		p.start()
		target.holds("seen", 1)
		const n = 40 // fits in the window
		var publishes []core.TopicPublish
		for i := range n {
			publishes = append(publishes, mqttPublish(fmt.Sprint("t/", i%2), fmt.Sprint(i), i%2, false))
		}
		source.publish(publishes...)
		got := append(target.holds("qos0", n/2), target.holds("qos1", n/2)...)
		slices.SortFunc(got, func(a, b core.Peeked) int { return cmp.Compare(a.Seq, b.Seq) })
		for i, m := range got {
			if string(m.Body) != fmt.Sprint(i) {
				t.Fatalf("got message %s, want %d", m.Body, i)
			}
		}
	})
}

func TestQoS0IsNotQueuedDuringAnOutage(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, bridge.Link{Direction: "out", Topic: "t/1"}, bridge.Link{Direction: "out", Topic: "t/0", QoS: new(0)})
	p.start()
	p.cut()
	p.local.publish(mqttPublish("t/1", "reading", 0, false), mqttPublish("t/0", "command", 1, false), mqttPublish("t/1", "alarm", 1, false))
	p.local.expect("bridge.far.l0", "alarm")
	p.local.expect("bridge.far.l1")
	p.heal()
	p.far.expect("seen", "alarm")
	p.local.publish(mqttPublish("t/0", "later", 0, false))
	p.far.expect("seen", "alarm", "later")
}

func TestLocalCleanSessionSendsOnlyRetainedMessagesAfterAnOutage(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("out")...)
	p.settings.LocalCleanSession = true
	p.start()
	p.cut()
	p.local.publish(mqttPublish("t/door", "open", 1, false))
	p.local.retain("t/state", "state", 1)
	p.local.expect("bridge.far.l0")
	p.heal()
	p.far.expect("seen", "state")
	p.local.publish(mqttPublish("t/door", "close", 1, false))
	if got := p.far.expect("seen", "state", "close")[1].QoS(); got != 1 {
		t.Errorf("got QoS %d, want 1", got)
	}
}

func TestLocalCleanSessionRepeatsNothingFromALostConnection(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("out")...)
	p.settings.LocalCleanSession = true
	var lost atomic.Bool
	p.settings.URLs = remoteAt("", "mqtt", filtered(t, p.address, func(data []byte) bool {
		return !bytes.Contains(data, []byte("t/door")) || lost.Swap(true)
	})).URLs
	p.start()
	p.local.publish(mqttPublish("t/door", "open", 1, false))
	p.local.awaitCounts(bridge.Counts{Skipped: 1})
	p.far.expect("seen")
}

func TestKeepAliveDecidesWhenASilentRemoteIsGivenUp(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("out")...)
	p.settings.KeepAlive = time.Second
	var paused sync.RWMutex
	p.settings.URLs = remoteAt("", "mqtt", filtered(t, p.address, func([]byte) bool {
		paused.RLock()
		defer paused.RUnlock()
		return true
	})).URLs
	p.start()
	paused.Lock()
	defer paused.Unlock()
	p.local.awaitState(bridge.StateDisconnected, "has sent nothing for 2s")
}

func TestOverlappingOutgoingFiltersSendOneCopy(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, bridge.Link{Direction: "out", Topic: "t/#", QoS: new(0)}, bridge.Link{Direction: "out", Topic: "t/+/a"},
		bridge.Link{Direction: "out", Topic: "t/x/+"})
	p.start()
	p.local.publish(mqttPublish("t/x/a", "m", 1, false))
	p.local.awaitCounts(bridge.Counts{Forwarded: 1, Skipped: 2})
	if qos := p.far.expect("seen", "m")[0].QoS(); qos != 1 {
		t.Errorf("got QoS %d, want the highest of the links", qos)
	}
}

func TestNewOverlappingLinkLosesNoBacklog(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, bridge.Link{Direction: "out", Topic: "t/#"})
	p.start()
	p.cut()
	p.local.publish(mqttPublish("t/a", "m", 1, false))
	p.local.stop()
	p.settings.Links = slices.Insert(p.settings.Links, 0, bridge.Link{Name: "new", Direction: "out", Topic: "t/a"})
	p.heal()
	p.start()
	p.far.expect("seen", "m")
}

type renaming struct {
	link          bridge.Link
	local, remote string
}

func (r renaming) String() string { return r.link.Direction + " " + r.local + " " + r.remote }

func TestTopicsAreRenamed(t *testing.T) {
	var cases []renaming
	for _, d := range []string{"in", "out"} {
		cases = append(cases,
			renaming{bridge.Link{Direction: d, Topic: "#", LocalPrefix: "here/"}, "here/a", "a"},
			renaming{bridge.Link{Direction: d, Topic: "+/get", LocalPrefix: "shadow/", RemotePrefix: "$aws/things/"}, "shadow/a/get", "$aws/things/a/get"},
			renaming{bridge.Link{Direction: d, Topic: "$aws/#"}, "$aws/a", "$aws/a"},
			renaming{bridge.Link{Direction: d, Topic: "a/#", RemotePrefix: "eu-"}, "a/b", "eu-a/b"},
			renaming{bridge.Link{Direction: d, Topic: "door", Address: "house/front"}, "door", "house/front"})
	}
	each(t, cases, func(t *testing.T, c renaming) {
		p := newMQTTPair(t, c.link)
		names := map[*site]string{p.local: c.local, p.far: c.remote}
		source, target := p.local, p.far
		if c.link.Direction == "in" {
			source, target = target, source
		}
		target.subscribe("q", names[target])
		p.start()
		source.send(names[source]+"/../other", texts("other")...)
		source.publish(mqttPublish(names[source], "m", 1, false))
		target.expect("q", "m")
	})
}

func TestLocalPrefixCannotReachTheRemotesQueues(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, bridge.Link{Direction: "out", Topic: "#", LocalPrefix: "up/"})
	p.far.declare("jobs")
	p.start()
	p.local.send("up/$queue/jobs", texts("m")...)
	p.local.awaitCounts(bridge.Counts{Skipped: 1})
	p.far.expect("jobs")
}

func TestResponseTopicFollowsThePrefix(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, bridge.Link{Direction: "in", Topic: "#", LocalPrefix: "t/", RemotePrefix: "t/eu/"},
		bridge.Link{Direction: "out", Topic: "#", LocalPrefix: "t/", RemotePrefix: "t/eu/"})
	p.start()
	for i, c := range []struct {
		from, to           *site
		topic, reply, want string
	}{
		{p.local, p.far, "t/ask", "t/reply", "t/eu/reply"},
		{p.local, p.far, "t/ask", "t/eu/reply", "t/eu/reply"}, // the requester knows the prefix
		{p.local, p.far, "t/ask", "elsewhere", "elsewhere"},
		{p.far, p.local, "t/eu/ask", "t/eu/reply", "t/reply"},
	} {
		c.from.publish(mqttPublish(c.topic, "m", 1, false, property(message.PropertyReplyTo, c.reply)))
		if got := c.to.holds("seen", i+1)[i].ReplyTo(); got != c.want {
			t.Errorf("%s: got the response topic %q, want %q", c.reply, got, c.want)
		}
	}
}

func TestStateTopicShowsTheConnectionOnBothSides(t *testing.T) {
	each(t, []string{"5", "3.1.1"}, func(t *testing.T, version string) {
		p := newMQTTPair(t, directed("both")...)
		p.settings.StateTopic, p.settings.MQTTVersion = "t/state", version
		p.start()
		for _, state := range []string{"1", "0", "1"} {
			if state == "0" {
				p.cut()
			} else {
				p.heal()
			}
			p.local.awaitRetained(map[string]string{"t/state": state})
			p.far.awaitRetained(map[string]string{"t/state": state})
		}
		p.local.expect("seen", "0", "1", "0", "1")
		p.far.expect("seen", "1", "0", "1")
	})
}

func TestClientIDAndCleanSession(t *testing.T) {
	each(t, []bool{false, true}, func(t *testing.T, clean bool) {
		p := newMQTTPair(t, directed("in")...)
		p.settings.ClientID, p.settings.CleanSession = "gateway-7", clean
		p.far.retain("t/start", "start", 1)
		p.start()
		p.local.holds("seen", 1)
		named := slices.ContainsFunc(p.far.bound(), func(queue string) bool { return strings.Contains(queue, "gateway-7") })
		if !clean && !named {
			t.Errorf("no session of the client ID among %q", p.far.bound())
		}
		p.settle()
		p.cut()
		p.far.await("the end of the connection", func() bool { return !clean || len(p.far.bound()) == 1 })
		p.far.publish(mqttPublish("t/a", "during", 1, false))
		p.far.retain("t/end", "end", 0)
		p.heal()
		want, gaps := []string{"start", "during", "end"}, int64(0)
		if clean {
			want, gaps = []string{"start", "end"}, 1
		}
		p.local.expect("seen", want...)
		if status := p.local.links()[0]; status.Gaps != gaps {
			t.Errorf("status = %+v, want %d gaps", status, gaps)
		}
	})
}

func TestClosedLoginSuggestsAnotherVersionOnlyUntilMQTT5HasWorked(t *testing.T) {
	var accept atomic.Bool
	address := serve(t, func(c net.Conn) {
		_, _ = c.Read(make([]byte, 4096))
		if accept.Swap(false) {
			_, _ = c.Write([]byte{0x20, 3, 0, 0, 0}) // CONNACK
		}
	})
	local := newSite(t, "local")
	local.connect(remoteAt("far", "mqtt", address, directed("out")...))
	local.awaitState(bridge.StateDisconnected, "set mqtt_version")
	accept.Store(true)
	local.await("an error without the suggestion", func() bool {
		return strings.HasSuffix(local.links()[0].LastError, "during the login")
	})
}

func TestSubscriptionOfAFormerLinkIsRemoved(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, bridge.Link{Direction: "in", Topic: "old/#"})
	p.start()
	p.local.stop()
	tx := p.local.client.Begin()
	const record = `{"subscriptions":["old/#","old/m"]}`
	check(t, tx.PutRecord("bridge/far/session", []byte(record)))
	_, err := tx.Commit(t.Context())
	check(t, err)
	p.settings.Links[0].Topic = "t/#"
	p.start()
	session := slices.DeleteFunc(p.far.bound(), func(queue string) bool { return queue == "seen" })[0]
	p.far.await("only the new subscription", func() bool {
		bindings, err := p.far.client.Bindings(t.Context(), session, "", 10)
		return err == nil && len(bindings) == 1 && bindings[0].Filter == "t/#"
	})
}

func TestRefusedSubscriptionBlocksOnlyItsLink(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, bridge.Link{Direction: "in", Topic: "secret/#"}, bridge.Link{Direction: "in", Topic: "t/#"})
	p.far.allow("topic read t/#")
	p.far.retain("t/a", "m", 1)
	p.local.connect(p.settings)
	p.local.awaitState(bridge.StateBlocked, "not authorized (reason code 0x87)")
	p.local.expect("seen", "m")
	p.far.allow("topic read #")
	p.local.awaitState(bridge.StateIdle, "")
}

func TestFullQueueStopsNoOtherLinkAndRepeatsNothing(t *testing.T) {
	t.Parallel()
	const commands, readings = 300, 500
	p := newMQTTPair(t, bridge.Link{Direction: "in", Topic: "down/#"}, bridge.Link{Direction: "in", Topic: "t/cmd"},
		bridge.Link{Direction: "out", Topic: "t/up"})
	p.local.subscribe("small", "down/w")
	p.local.configure("small", func(c *settings.QueueConfig) { c.MaxMessages = 10 })
	p.start()
	p.far.send("down/w", texts(slices.Repeat([]string{"w"}, 11)...)...)
	p.local.awaitState(bridge.StateBlocked, "full")
	p.far.publish(slices.Repeat([]core.TopicPublish{mqttPublish("down/tele", "r", 0, false)}, readings)...)
	p.far.send("t/cmd", texts(slices.Repeat([]string{"c"}, commands)...)...)
	p.local.holds("seen", commands)
	p.local.send("t/up", texts("up")...)
	p.far.holds("seen", commands+1)
	p.local.configure("small", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
	p.local.holds("small", 11)
	p.local.holds("seen", commands+1)
	if n := p.dials.Load(); n != 1 {
		t.Errorf("got %d connections", n)
	}
}

// newDisconnectingPair returns a pair whose link holds a message that ends the connection, until refusing is cleared.
func newDisconnectingPair(t *testing.T) (p *mqttPair, refusing *atomic.Bool) {
	p = newMQTTPair(t, bridge.Link{Direction: "out", Topic: "#"})
	p.settings.MQTTVersion, p.settings.StateTopic = "3.1.1", "link/state"
	p.far.subscribe("guarded", "forbidden/a")
	refusing = new(atomic.Bool)
	refusing.Store(true)
	p.saved = filtered(t, p.saved, func(data []byte) bool { return !refusing.Load() || !bytes.Contains(data, []byte("forbidden/")) })
	p.heal()
	p.start()
	p.local.send("forbidden/a", texts("refused")...)
	p.local.awaitState(bridge.StateBlocked, "the connection ended")
	return p, refusing
}

func TestMessageThatEndsTheConnectionStopsNoOtherTopic(t *testing.T) {
	t.Parallel()
	p, _ := newDisconnectingPair(t)
	p.local.send("t/a", texts("next")...)
	p.far.expect("seen", "next")
	p.local.expect("bridge.far.l0", "refused")
}

func TestRetryOfAMessageThatEndsTheConnectionInterruptsNoLink(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	p, refusing := newDisconnectingPair(t)
	p.local.subscribe("states", "link/state")
	p.local.awaitState(bridge.StateBlocked, "the connection ended 5 times")
	if n := len(p.local.peek("states")); n != 0 {
		t.Fatalf("the connection changed its state %d times", n)
	}
	refusing.Store(false)
	p.local.holds("bridge.far.l0", 0)
	p.far.expect("guarded", "refused", "refused")
}

// newHoldingPair returns a pair whose MQTT 3.1.1 remote has no room for a message, and so does not confirm it.
func newHoldingPair(t *testing.T) *mqttPair {
	p := newMQTTPair(t, bridge.Link{Direction: "out", Topic: "up/#"}, bridge.Link{Direction: "in", Topic: "t/cmd"})
	p.settings.MQTTVersion = "3.1.1"
	p.far.subscribe("small", "up/full")
	p.far.subscribe("roomy", "up/other")
	p.far.configure("small", func(c *settings.QueueConfig) { c.MaxMessages = 1 })
	p.start()
	p.local.send("up/full", texts("first", "held")...)
	p.far.holds("small", 1)
	return p
}

func TestRemoteThatHoldsAMessageKeepsTheConnection(t *testing.T) {
	t.Parallel()
	p := newHoldingPair(t)
	p.far.send("t/cmd", texts("command")...)
	p.local.expect("seen", "command")
	p.local.holds("bridge.far.l0", 1)
	p.far.configure("small", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
	p.local.holds("bridge.far.l0", 0)
	p.far.expect("small", "first", "held")
	if n := p.dials.Load(); n != 1 {
		t.Errorf("got %d connections", n)
	}
}

func TestMessageThatTheRemoteHoldsForLongStopsNoOtherTopic(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	p := newHoldingPair(t)
	p.local.send("up/other", texts("next")...)
	time.Sleep(time.Minute) // the link waits this long for a confirmation
	p.far.expect("roomy", "next")
	p.local.awaitState(bridge.StateBlocked, "no room")
	p.local.await("a trial", func() bool { return p.dials.Load() >= 3 })
	p.local.send("up/other", texts("after the trial")...)
	p.far.holds("roomy", 2)
	p.far.configure("small", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
	p.local.holds("bridge.far.l0", 0)
}

func TestLostConnackIsNoGapAndPreventsNoRepair(t *testing.T) {
	each(t, []string{"5", "3.1.1"}, func(t *testing.T, version string) {
		p := newMQTTPair(t, directed("both")...)
		p.settings.MQTTVersion = version
		want := p.local.retainMany(2, 1)
		p.start()
		p.far.awaitRetained(want)
		p.loseConnack.Store(true)
		p.reconnect(want)
		p.expectNoGapOrDeadLetter()

		p.replaceFar()
		p.loseConnack.Store(true)
		p.reconnect(want)
		p.far.awaitRetained(want)
		p.local.awaitRetained(want)
	})
}

func TestPublisherThatEndsEveryConnectionStopsNoOtherLink(t *testing.T) {
	tier.Slow(t)
	each(t, []int{0, 1}, func(t *testing.T, qos int) {
		local, far := newSite(t, "local"), newSite(t, "far")
		far.subscribe("seen", "t/#")
		address := filtered(t, far.listen("mqtt"), func(data []byte) bool { return !bytes.Contains(data, []byte("forbidden/")) })
		links := append([]bridge.Link{{Direction: "out", Topic: "forbidden/#"}}, directed("both")...)
		local.connect(remoteAt("far", "mqtt", address, links...))
		local.awaitBindings(2)
		local.send("t/a", texts("m")...)
		local.await("the other link's message", func() bool {
			local.publish(mqttPublish("forbidden/"+core.NewMessageID().String(), "m", qos, false))
			return len(far.peek("seen")) > 0
		})
	})
}
