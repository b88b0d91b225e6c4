package router_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// connection is a client with a session, as a push frontend has.
type connection struct {
	*core.Client
	f           *fixture
	owner       *core.Owner
	interrupted chan error
}

func (f *fixture) connect(via int) *connection {
	c := &connection{Client: f.Client(via), f: f, interrupted: make(chan error, 1)}
	c.owner = c.NewOwner()
	c.Connection().OnInterrupt(func(err error) { c.interrupted <- err })
	return c
}

// take waits for one message and holds it in the session. The consumer may be nil.
func (c *connection) take(queue string, consumer *core.StickyConsumer) core.Delivery {
	c.f.t.Helper()
	o := core.ReceiveOptions{Max: 1, Wait: time.Minute, Owner: c.owner, Consumer: consumer}
	out, err := c.Receive(c.f.t.Context(), queue, o, nil)
	if err != nil || len(out) != 1 {
		c.f.t.Fatalf("got %d messages and error %v, want one message", len(out), err)
	}
	return out[0]
}

// acknowledge deletes deliveries with one asynchronous call, and waits for its result.
func (c *connection) acknowledge(queue string, deliveries ...core.Delivery) error {
	var all []core.Settlement
	for _, d := range deliveries {
		all = append(all, core.Settlement{Receipt: d.Receipt})
	}
	result := make(chan error, 1)
	if err := c.SettleAsync(queue, all, core.CommitNow, func(errs []error, err error) { result <- errors.Join(append(errs, err)...) }); err != nil {
		return err
	}
	return <-result
}

func TestLostLinkInterruptsSessionsBeforeTheirLeasesAreReleased(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	f.send(1, "q", "a", "b")
	idle, busy := f.connect(0), f.connect(0)
	f.must(idle.acknowledge("q", idle.take("q", nil)))
	busy.take("q", nil)

	f.Network.Pause(0, 1)
	d := f.receive(1, "q", 1)[0]
	select {
	case err := <-busy.interrupted:
		f.wantError(err, core.ErrShardUnavailable)
	default:
		t.Error("the message was delivered again while its session was still open")
	}
	if d.State.Failures > 1 || !d.Redelivered { // the new timed lease counts as one
		t.Errorf("got %d failures (redelivered: %v), want none from the lost session", d.State.Failures, d.Redelivered)
	}

	f.Network.Heal(0, 1)
	f.send(1, "q", "c")
	if d := idle.take("q", nil); string(d.Body) != "c" || idle.Connection().Interrupted() {
		t.Errorf("the session without leases got %q (interrupted: %v), want c", d.Body, idle.Connection().Interrupted())
	}
}

func TestReleasedSessionRequeuesOnEveryShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(1, 2))
	f.send(1, "q", "a")
	f.send(2, "q", "b")
	c := f.connect(0)
	first, second := c.take("q", nil), c.take("q", nil)
	if first.Seq != second.Seq {
		t.Logf("sequence numbers %d and %d differ, so this run does not show that keys include the shard", first.Seq, second.Seq)
	}
	f.must(c.owner.Release(func(k core.MessageKey) bool { return k == first.Receipt.Key() }))
	next := f.connect(0)
	failures := map[string]uint32{}
	for range 2 {
		d := next.take("q", nil)
		failures[string(d.Body)] = d.State.Failures
	}
	if failures[string(first.Body)] != 1 || failures[string(second.Body)] != 0 {
		t.Errorf("got failures %v, want one for %s only", failures, first.Body)
	}
}

func TestAcknowledgementOfSeveralShardsWaitsForAll(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	c := f.connect(0)
	hold := func() (held []core.Delivery) {
		for shard := range 3 {
			f.send(shard, "q", "m")
			held = append(held, c.take("q", nil))
		}
		return held
	}
	f.must(c.acknowledge("q", hold()...))
	f.wantStored("q", 0, 0, 0)

	held := hold()
	f.Network.DropFrames(0, 2, 1, false)
	f.wantError(c.acknowledge("q", held...), core.ErrOutcomeUnknown)
	f.wantStored("q", 0, 0, 1)
}

func TestStickyGroupsWorkOnAnotherShard(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	c := f.connect(0)
	holder, other := c.NewStickyConsumer(), c.NewStickyConsumer()
	f.must(f.trySend(0, "q", "g", "1"))
	f.must(c.acknowledge("q", c.take("q", holder)))
	f.must(f.trySend(0, "q", "g", "2"))
	if got, err := c.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Owner: c.owner, Consumer: other}, nil); len(got) > 0 || err != nil {
		t.Fatalf("another consumer got %d messages of the group (error %v)", len(got), err)
	}
	holder.Close()
	if d := c.take("q", other); !d.FirstOfGroup {
		t.Error("the group did not pass to the other consumer")
	}
}

func TestFullDisksRefuseOnlyStoredCopiesAcrossShards(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("stored", standard())
	c := f.connect(1)
	_, err := c.DeclareMemory("internal/m", settings.QueueConfig{Kind: settings.KindMemory}, c.owner, func() {})
	f.must(err)
	f.must(c.Bind(t.Context(), core.Binding{Filter: "#", Queue: "internal/m"}))
	f.must(c.Bind(t.Context(), core.Binding{Filter: "durable", Queue: "stored"}))
	for shard := range 2 {
		f.Shard(shard).Engine.BlockProducers(core.ErrDiskFull)
	}
	msgs := []core.Message{{Body: []byte("a")}}
	_, err = c.PublishTopic(t.Context(), core.TopicPublish{Topic: "durable", Messages: msgs}, nil)
	f.wantError(err, core.ErrDiskFull)
	_, err = c.PublishTopic(t.Context(), core.TopicPublish{Topic: "live", Messages: msgs}, nil)
	f.must(err)
	_, err = c.Publish(t.Context(), "internal/m", msgs, nil)
	f.must(err)
	if d := c.take("internal/m", nil); string(d.Topic) != "live" {
		t.Errorf("got topic %q, want live", d.Topic)
	}
}

func TestTopicsAndMemoryQueuesAreOnTheHomeShard(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("stored", standard())
	c, overflowed := f.connect(1), make(chan struct{})
	cfg := settings.QueueConfig{Kind: settings.KindMemory, MaxMessages: 1, Overflow: settings.OverflowClose}
	_, err := c.DeclareMemory("internal/m", cfg, c.owner, func() { close(overflowed) })
	f.must(err)
	for _, queue := range []string{"internal/m", "stored"} {
		f.must(c.Bind(t.Context(), core.Binding{Filter: "news/#", Queue: queue}))
	}
	publish := func(body string) {
		p := core.TopicPublish{Topic: "news/x", Messages: []core.Message{{Body: []byte(body)}}, Retain: true}
		_, err := f.Client(2).PublishTopic(t.Context(), p, nil)
		f.must(err)
	}
	publish("a")
	f.wantStored("stored", 1, 0, 0)
	if d := c.take("internal/m", nil); string(d.Topic) != "news/x" {
		t.Errorf("got topic %q, want news/x", d.Topic)
	}
	publish("b")
	<-overflowed
	var retained []string
	f.must(c.Retained().Visit(t.Context(), "news/#", "", func(topic string, m *core.Stored) bool {
		retained = append(retained, topic+"="+string(m.Body))
		return true
	}))
	if !slices.Equal(retained, []string{"news/x=b"}) {
		t.Errorf("got retained messages %v", retained)
	}

	f.Network.Cut(1, 0)
	f.wantError(<-c.interrupted, core.ErrShardUnavailable)
	f.eventually("the memory queue is deleted", func() bool {
		_, err := f.Client(2).Queue(t.Context(), "internal/m")
		return errors.Is(err, core.ErrNoQueue)
	})
}

func TestRecordsAreReadFromTheHomeShard(t *testing.T) {
	f := newFixture(t, 2)
	want, tx := numbered("test/", 600), f.Client(0).Begin()
	for _, name := range want {
		f.must(tx.PutRecord(name, nil))
	}
	_, err := tx.Commit(t.Context())
	f.must(err)
	var got []string
	f.must(f.Client(1).Records(t.Context(), "test/", "", func(name string, _ []byte) bool {
		got = append(got, name)
		return true
	}))
	empty, _ := f.Client(1).Record(t.Context(), want[0])
	missing, _ := f.Client(1).Record(t.Context(), "test/missing")
	if !slices.Equal(got, want) || empty == nil || missing != nil {
		t.Errorf("got %d records, %#v for an empty one and %#v for a missing one", len(got), empty, missing)
	}
}

// The acknowledgement would otherwise use the next link, and be confirmed although its lease has ended.
func TestSessionIsInterruptedIfItsAcknowledgementWaitsForALostLink(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	f.send(1, "q", "a")
	c := f.connect(0)
	d := c.take("q", nil)

	// Use up the link's credit of 8 MiB. On a busy machine, the link can count as stalled first, and refuse the publish.
	large := slices.Repeat([]core.Message{{Body: make([]byte, 200<<10)}}, 45)
	f.eventually("the paused link accepts a publish", func() bool {
		f.Network.Pause(0, 1)
		err := f.Client(0).PublishAsync("q", large, func([]core.Published, error) {})
		if err != nil {
			f.wantError(err, core.ErrShardUnavailable)
			f.Network.Heal(0, 1)
		}
		return err == nil
	})
	f.wantError(c.acknowledge("q", d), core.ErrShardUnavailable)
	f.eventually("the session is interrupted", c.Connection().Interrupted)
}
