package bridge_test

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/internal/testing/tier"
)

// journey is a way for retained messages to cross: links in the given directions, and the site at which they are published.
type journey struct {
	links, from string
	version     string
}

func (j journey) String() string { return j.links + "_from_" + j.from + "_" + j.version }

func journeys() []journey {
	return []journey{{"in", "far", "5"}, {"out", "local", "5"}, {"both", "far", "5"}, {"both", "local", "5"}, {"both", "far", "3.1.1"}}
}

func (j journey) pair(t *testing.T) (p *mqttPair, source, target *site) {
	p = newMQTTPair(t, directed(j.links)...)
	p.settings.MQTTVersion = j.version
	if j.from == "far" {
		return p, p.far, p.local
	}
	return p, p.local, p.far
}

// retainMany gives n topics their number as the retained message, and returns those.
func (s *site) retainMany(n, qos int) map[string]string {
	all := map[string]string{}
	var publishes []core.TopicPublish
	for i := range n {
		topic := fmt.Sprint("t/", i)
		all[topic] = strconv.Itoa(i)
		publishes = append(publishes, mqttPublish(topic, all[topic], qos, true))
	}
	s.publish(publishes...)
	return all
}

// settle waits until the outgoing links' queues are empty and the remote has nothing in flight, so that a cut repeats nothing.
func (p *mqttPair) settle() {
	for _, s := range []*site{p.local, p.far} {
		for _, queue := range s.bound() {
			if strings.HasPrefix(queue, "bridge.") || strings.HasPrefix(queue, "mqtt") {
				s.await("an empty "+queue, func() bool {
					stats, err := s.client.Stats(s.t.Context(), queue)
					return err != nil || stats.Messages == 0
				})
			}
		}
	}
}

func TestRetainedChangesDuringACutCrossAndNothingElse(t *testing.T) {
	each(t, journeys(), func(t *testing.T, j journey) {
		const n = 300 // more than a page
		p, source, target := j.pair(t)
		want := source.retainMany(n, 1)
		p.start()
		target.awaitRetained(want)
		p.settle()
		p.cut()
		source.retain("t/0", "open", 0)
		source.retain("t/1", "Offline", 1)
		source.retain("t/1", "Online", 0)
		if j.from == "local" {
			source.retain("t/2", "", 0)
		} else {
			source.retain("t/2", "", 1) // the remote does not queue a clear with QoS 0
		}
		source.retain("t/3", "", 1)
		source.retain("t/new", "new", 0)
		want["t/0"], want["t/1"], want["t/new"] = "open", "Online", "new"
		delete(want, "t/2")
		delete(want, "t/3")
		p.heal()
		target.awaitRetained(want)

		// After a restart, only this last change may cross.
		p.settle()
		p.local.stop()
		source.retain("t/~last", "last", 0)
		want["t/~last"] = "last"
		p.start()
		target.awaitRetained(want)
		source.awaitRetained(want)
		source.holds("seen", n+7)
		if j.links != "out" { // an outgoing link alone sends all values at each connect
			target.holds("seen", n+7)
		}
	})
}

func TestInterruptedFirstCopyIsCompleted(t *testing.T) {
	tier.Integration(t)
	each(t, journeys()[:4], func(t *testing.T, j journey) {
		const n = 1500
		p, source, target := j.pair(t)
		want := source.retainMany(n, 0)
		halfway, proceed := make(chan struct{}), make(chan struct{})
		stored := 0
		target.accepting.Store(new(func() {
			stored++
			if stored == n/3 {
				close(halfway)
				<-proceed
			}
		}))
		p.local.connect(p.settings)
		<-halfway
		target.accepting.Store(nil)
		p.mu.Lock()
		p.conns[0].Close()
		p.mu.Unlock()
		close(proceed)
		target.awaitRetained(want)
		source.awaitRetained(want)
	})
}

func TestRemoteThatLostItsDataGetsThisSitesValuesAndClearsNothing(t *testing.T) {
	each(t, journeys(), func(t *testing.T, j journey) {
		p, source, target := j.pair(t)
		want := source.retainMany(5, 1)
		p.start()
		target.awaitRetained(want)
		p.settle()
		p.cut()
		p.replaceFar()
		if j.links != "out" {
			p.far.retain("t/0", "newer", 1)
			want["t/0"] = "newer"
		}
		p.heal()
		if j.from == "local" {
			p.far.awaitRetained(want)
		} else if j.links == "both" {
			p.local.awaitRetained(want)
			p.reconnect(want)
			p.settle()
			p.far.awaitRetained(map[string]string{"t/0": "newer", "t/sync": "x"})
		}
		p.local.awaitRetained(want)
		if status := p.local.links()[0]; (status.Gaps == 1) != (j.links != "out") {
			t.Errorf("status = %+v, want a gap only for an incoming link", status)
		}
	})
}

func TestTwoWayLinksKeepBothSidesChanges(t *testing.T) {
	each(t, []int{0, 1}, func(t *testing.T, qos int) {
		p := newMQTTPair(t, directed("both")...)
		p.local.retain("t/first", "local", qos)
		p.far.retain("t/first", "far", qos)
		want := p.far.retainMany(6, qos)
		want["t/first"] = "local"
		p.start()
		p.local.awaitRetained(want)
		p.far.awaitRetained(want)
		p.settle()
		p.cut()
		p.local.retain("t/0", "local", qos)
		p.far.retain("t/1", "far", qos)
		p.local.retain("t/2", "local", qos) // both change it
		p.far.retain("t/2", "far", qos)
		p.local.retain("t/3", "", qos) // a value wins against a clear
		p.far.retain("t/3", "far", qos)
		p.local.retain("t/4", "local", qos)
		p.far.retain("t/4", "", qos)
		p.far.retain("t/5", "", 1)
		p.heal()
		want = map[string]string{"t/first": "local", "t/0": "local", "t/1": "far", "t/2": "local", "t/3": "far", "t/4": "local"}
		p.local.awaitRetained(want)
		p.far.awaitRetained(want)
		p.expectNoGapOrDeadLetter()
	})
}

func TestSidesTakeTurnsOnOneTopic(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("both")...)
	p.start()
	sites := []*site{p.local, p.far}
	for i := range 40 {
		body := strconv.Itoa(i / 4) // a repeated value is a message too
		sites[i%2].retain("t/a", body, 1)
		sites[1-i%2].holds("seen", i+1)
		sites[1-i%2].awaitRetained(map[string]string{"t/a": body})
	}
}

func TestCopyDoesNotOvertakeLiveMessages(t *testing.T) {
	each(t, journeys()[:4], func(t *testing.T, j journey) {
		const n = 600
		p, source, target := j.pair(t)
		want := source.retainMany(n, 1)
		p.start()
		for i := n - 1; i >= 0; i -= 3 {
			topic := fmt.Sprint("t/", i)
			want[topic] = "live"
			source.retain(topic, "live", 1)
		}
		target.awaitRetained(want)
		p.settle()
		live := map[string]bool{}
		for _, m := range target.peek("seen") {
			if topic := string(m.Topic); string(m.Body) == "live" {
				live[topic] = true
			} else if live[topic] {
				t.Errorf("%s got its old value after the new one", topic)
			}
		}
	})
}

func TestRedrivenMessageDoesNotReplaceANewerRetainedOne(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("out")...)
	p.start()
	p.local.retain("t/a", "not for far", 1)
	p.local.holds(dlq, 1)
	p.local.retain("t/a", "new", 1)
	p.far.awaitRetained(map[string]string{"t/a": "new"})
	p.far.lenient.Store(true)
	_, err := p.local.client.StartMove(t.Context(), core.MoveOptions{Source: dlq})
	check(t, err)
	if p.far.expect("seen", "new", "not for far")[1].Retain() {
		t.Error("the redriven message has the retained flag, so a further bridge would retain it")
	}
	p.far.awaitRetained(map[string]string{"t/a": "new"})
}

func TestPoisonRetainedMessageIsNotSentAgain(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("both")...)
	p.far.retain("t/a", "old", 1)
	p.start()
	p.local.awaitRetained(map[string]string{"t/a": "old"})
	p.local.retain("t/a", "not for far", 1)
	p.local.holds(dlq, 1)
	p.cut()
	p.local.retain("t/b", "later", 0)
	p.heal()
	p.far.awaitRetained(map[string]string{"t/a": "old", "t/b": "later"})
	p.local.awaitRetained(map[string]string{"t/a": "not for far", "t/b": "later"})
	p.local.holds(dlq, 1)
}

func (p *mqttPair) expectNoGapOrDeadLetter() {
	p.local.t.Helper()
	for _, status := range p.local.links() {
		if status.Gaps != 0 || status.Poison != 0 {
			p.local.t.Errorf("status = %+v, want no gap and no poison message", status)
		}
	}
}

func TestRemoteThatKeepsTheSessionButLosesValuesIsRepaired(t *testing.T) {
	cases := []journey{{"out", "local", "5"}, {"out", "local", "3.1.1"}, {"both", "local", "5"}, {"both", "local", "3.1.1"}}
	each(t, cases, func(t *testing.T, j journey) {
		p, _, _ := j.pair(t)
		want := p.local.retainMany(3, 1)
		p.start()
		p.far.awaitRetained(want)
		p.reconnect(want)
		for _, outage := range []struct{ begin, end func() }{{p.cut, p.heal}, {p.local.stop, p.start}} {
			p.settle()
			outage.begin()
			check(t, p.far.engine.DeleteRetained(t.Context(), []string{"t/0"}))
			if j.links == "out" {
				p.far.retain("t/1", "rolled back", 0)
			}
			outage.end()
			p.far.awaitRetained(want)
			p.local.awaitRetained(want)
			p.expectNoGapOrDeadLetter()
		}
	})
}

func TestValueThatTheRemoteNoLongerSendsIsKept(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("both")...)
	want := p.far.retainMany(3, 1)
	p.start()
	p.local.awaitRetained(want)
	check(t, p.far.engine.DeleteRetained(t.Context(), []string{"t/0"}))
	p.reconnect(want)
	p.local.awaitRetained(want)
}

func TestIncomingLinkKeepsNoRecordOfAMessageThatIsGone(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("in")...)
	want := p.far.retainMany(2, 1)
	p.start()
	p.local.awaitRetained(want)
	p.settle()
	p.cut()
	p.far.retain("t/0", "", 0)
	p.local.retain("t/0", "", 0)
	p.heal()
	p.local.await("one record", func() bool {
		n := 0
		check(t, p.local.client.Records(t.Context(), "bridge/far/retained/", "", func(string, []byte) bool {
			n++
			return true
		}))
		return n == 1
	})
}

func TestTopicThatTheRemoteHidesIsNotClearedLocally(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("both")...)
	p.far.allow("topic readwrite t/down/#\ntopic write t/up/#")
	p.start()
	p.local.retain("t/up/a", "reading", 1)
	p.far.holds("seen", 1)
	p.settle()
	p.cut()
	p.local.retain("t/up/b", "later", 0) // is copied after the comparison
	p.heal()
	want := map[string]string{"t/up/a": "reading", "t/up/b": "later"}
	p.far.awaitRetained(want)
	p.local.awaitRetained(want)
}

func TestSiteThatLostItsDataGetsItsOwnMessagesBack(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("both")...)
	want := p.local.retainMany(3, 1)
	p.start()
	p.far.awaitRetained(want)
	p.local.stop()
	p.local = newSite(t, "local")
	p.start()
	p.local.awaitRetained(want)
}

func TestOutgoingLinkDoesNotClearWhatTheRemotesOwnBridgeHasTakenOver(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("out")...)
	p.start()
	p.far.connect(p.local.remote("mqtt", directed("out")...))
	p.local.retain("t/a", "local", 1)
	p.far.holds("seen", 1)
	p.settle() // until the confirmation has arrived, the order of the two sides' writes is open
	p.far.retain("t/a", "far", 1)
	p.far.retain("t/a", "", 1)
	p.local.holds("seen", 3)
	p.settle()
	p.far.stop()
	p.cut()
	p.far.retain("t/a", "newest", 1)
	p.local.retain("t/b", "m", 0) // is queued together with any clear
	p.heal()
	p.far.awaitRetained(map[string]string{"t/a": "newest", "t/b": "m"})
	p.local.holds("bridge.far.l0", 0)
	p.far.expect("seen", "local", "far", "", "newest", "m")
}

func TestParkedMessageDoesNotReplaceANewerRetainedOne(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("both")...)
	p.local.subscribe("small", "t/+/full")
	p.local.configure("small", func(c *settings.QueueConfig) { c.MaxMessages = 1 })
	p.start()
	p.far.retain("t/a/full", "first", 1)
	p.far.retain("t/a/full", "old", 1)
	p.far.retain("t/b/full", "kept", 1)
	p.local.holds(parkingQueue, 2)
	newer := mqttPublish("t/a/full", "new", 0, true)
	newer.SkipFull = true
	p.local.publish(newer)
	want := map[string]string{"t/a/full": "new", "t/b/full": "kept"}
	p.far.awaitRetained(want)
	p.local.configure("small", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
	p.local.holds(parkingQueue, 0)
	p.local.awaitRetained(want)

	// The parked message has an agreement, so its removal is noticed.
	p.settle()
	p.cut()
	p.local.retain("t/b/full", "", 0)
	p.heal()
	p.far.awaitRetained(map[string]string{"t/a/full": "new"})
}

func TestRefusedBacklogIsNotCopiedAgain(t *testing.T) {
	t.Parallel()
	const n = 20
	p := newMQTTPair(t, directed("out")...)
	p.far.allow("topic write t/allowed")
	p.start()
	p.cut()
	want := p.local.retainMany(n, 1)
	p.local.retain("t/allowed", "copy", 0)
	p.heal()
	p.far.expect("seen", "copy")
	p.local.holds("bridge.far.l0", n)
	p.local.retain("t/0", "newer", 1)
	p.far.allow("topic write #")
	want["t/allowed"], want["t/0"] = "copy", "newer"
	p.far.awaitRetained(want)
	p.far.holds("seen", n+2)
}

func TestParkedCopyIsRetainedAndIntercepted(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("in")...)
	p.local.configure("seen", func(c *settings.QueueConfig) { c.MaxMessages = 1 })
	p.local.send("t/full", texts("first")...)
	p.far.publish(
		core.TopicPublish{Topic: "t/a", Messages: texts("kept"), Retain: true},
		core.TopicPublish{Topic: "t/b", Messages: texts("not for local"), Retain: true},
	)
	p.start()
	p.local.expect(dlq, "not for local")
	p.local.expect(parkingQueue, "kept")
	p.local.configure("seen", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
	if m := p.local.expect("seen", "first", "kept")[1]; m.Path() != "local/far" || len(m.DedupID) != 0 {
		t.Errorf("got the path %q and the deduplication ID %q", m.Path(), m.DedupID)
	}
	p.local.awaitRetained(map[string]string{"t/a": "kept"})
}

// reconnect cuts and restores the connection of two-way links, and waits until they have compared the retained messages. To
// detect that, it retains a message, which it adds to want.
func (p *mqttPair) reconnect(want map[string]string) {
	p.local.t.Helper()
	p.settle()
	p.cut()
	want["t/sync"] += "x"
	p.local.retain("t/sync", want["t/sync"], 0)
	p.heal()
	p.far.await("the comparison", func() bool {
		return slices.ContainsFunc(p.far.peek("seen"), func(m core.Peeked) bool { return string(m.Body) == want["t/sync"] })
	})
}

const parkingQueue = "bridge.far.l0.in"

// newParkingPair returns a two-way pair that has parked the retained message "parked" of t/a/full. Both sides retain the
// message of t/b/full, which fills the local queue "small".
func newParkingPair(t *testing.T) (p *mqttPair, want map[string]string) {
	p, want = newMQTTPair(t, directed("both")...), map[string]string{"t/b/full": "first"}
	p.local.subscribe("small", "t/+/full")
	p.local.configure("small", func(c *settings.QueueConfig) { c.MaxMessages = 1 })
	p.far.retain("t/b/full", "first", 1)
	p.start()
	p.local.awaitRetained(want)
	p.far.retain("t/a/full", "parked", 1)
	p.local.holds(parkingQueue, 1)
	p.settle()
	return p, want
}

func (p *mqttPair) unpark() {
	p.local.configure("small", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
	p.local.holds(parkingQueue, 0)
}

func TestParkedMessageDoesNotUndoAClear(t *testing.T) {
	each(t, []string{"local", "far"}, func(t *testing.T, side string) {
		p, want := newParkingPair(t)
		clearing := mqttPublish("t/a/full", "", 0, true)
		clearing.SkipFull = true
		delivered := []string{"first", "parked"}
		if side == "local" {
			p.local.publish(clearing)
			p.far.awaitRetained(want)
			p.settle()
		} else {
			p.far.publish(clearing)
			p.local.holds(parkingQueue, 2)
			delivered = append(delivered, "")
		}
		p.unpark()
		p.local.expect("small", delivered...)
		p.local.awaitRetained(want)
	})
}

func TestReplayIsNotParkedAgain(t *testing.T) {
	t.Parallel()
	p, want := newParkingPair(t)
	p.far.retain("t/a/full", "", 1)
	p.far.retain("t/a/full", "last", 1)
	p.reconnect(want)
	p.local.expect(parkingQueue, "parked", "", "last")
	p.unpark()
	want["t/a/full"] = "last"
	p.local.awaitRetained(want)
	p.far.awaitRetained(want)
}

func TestRejectedRetainedMessageIsDeadLetteredOnce(t *testing.T) {
	t.Parallel()
	p, want := newMQTTPair(t, directed("both")...), map[string]string{"t/a": "not for local"}
	p.local = newSite(t, "local", smallBodies)
	large := strings.Repeat("x", 5<<19)
	p.far.retain("t/a", want["t/a"], 1)
	p.far.retain("t/large", large, 1)
	p.start()
	const letters = 1 + 3
	p.local.holds(dlq, letters)
	p.reconnect(want)
	p.local.holds(dlq, letters)

	p.local.lenient.Store(true)
	p.reconnect(want)
	p.local.awaitRetained(want)
	want["t/large"] = large
	p.far.awaitRetained(want)
}

func TestSecondCopyOfARejectedRetainedMessageIsSkipped(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("in")...)
	p.local = newSite(t, "local", smallBodies)
	p.local.subscribe("seen", "t/#")
	p.start()
	for _, body := range []string{"not for local", strings.Repeat("x", 5<<19)} {
		id := core.NewMessageID()
		for _, id := range []core.MessageID{id, id, core.NewMessageID()} {
			publish := mqttPublish("t/a", body, 1, true)
			publish.Messages[0].ID = id
			p.far.publish(publish)
		}
	}
	p.far.publish(mqttPublish("t/end", "end", 1, false))
	p.local.expect("seen", "end")
	p.local.holds(dlq, 2*(1+3))
}

func TestReplayedMessageThatLosesIsSkipped(t *testing.T) {
	t.Parallel()
	const n = 20
	p := newMQTTPair(t, directed("both")...)
	want := p.local.retainMany(n, 1)
	for topic := range want {
		p.far.retain(topic, "far", 1)
	}
	p.start()
	p.far.awaitRetained(want)
	p.local.await("the skipped messages", func() bool { return p.local.links()[0].Skipped >= n })
	p.expectNoGapOrDeadLetter()
}

// A live message that is slow to store fills the remote's window, so the remote responds to pings but sends no replay.
func TestDelayedReplayClearsAndRepeatsNothing(t *testing.T) {
	each(t, []string{"leasemq", "foreign"}, func(t *testing.T, kind string) {
		links := directed("both")
		links[0].Window = 1
		p, want := newMQTTPair(t, links...), map[string]string{"t/a": "kept"}
		var delay atomic.Bool
		p.saved = filtered(t, p.saved, func(data []byte) bool {
			if i := bytes.Index(data, []byte(wire.BridgeProperty)); i >= 0 && kind == "foreign" {
				data[i] = 'x'
			}
			const replayRequest = "t/#\x0d" // the filter and options of the SUBSCRIBE packet
			if bytes.Contains(data, []byte(replayRequest)) && delay.Swap(false) {
				p.local.accepting.Store(new(func() {
					p.local.accepting.Store(nil)
					time.Sleep(3 * time.Second)
				}))
				p.far.publish(mqttPublish("t/live", "slow", 1, false))
			}
			return true
		})
		p.heal()
		p.far.retain("t/a", "kept", 1)
		p.far.retain("t/b", "not for local", 1)
		p.start()
		p.local.holds(dlq, 1)
		delay.Store(true)
		p.reconnect(want)
		p.far.publish(mqttPublish("t/live", "end", 1, false))
		var got []string
		p.local.await("the last message", func() bool {
			got = nil
			for _, m := range p.local.peek("seen") {
				got = append(got, string(m.Body))
			}
			return slices.Contains(got, "end")
		})
		if letters := len(p.local.peek(dlq)); letters != 1 || !slices.Equal(got, []string{"kept", "x", "slow", "end"}) {
			t.Errorf("got %q and %d dead letters, want each message once", got, letters)
		}
		p.local.awaitRetained(want)
	})
}
