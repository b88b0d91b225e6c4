package core_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func (n *node) attach(queue string, o core.AttachOptions) *core.Attachment {
	n.t.Helper()
	a, err := n.client.Attach(queue, o)
	if err != nil {
		n.t.Fatalf("attach to %s: %v", queue, err)
	}
	return a
}

// subscriber is a ranked subscriber of the fixture's queue.
type subscriber struct {
	*core.Attachment
	g     *groupFixture
	watch *core.Watch
	fired atomic.Bool
}

func (g *groupFixture) subscriber(o core.AttachOptions) *subscriber {
	o.Ranked = true
	s := &subscriber{Attachment: g.n.attach("q", o), g: g}
	s.watch = core.NewWatch(func() { s.fired.Store(true) })
	return s
}

func (s *subscriber) receive() ([]core.Delivery, error) {
	return s.g.n.client.Receive(s.g.t.Context(), "q", core.ReceiveOptions{
		Max: 1, Owner: s.g.n.client.NewOwner(), Watch: s.watch, Attachment: s.Attachment,
	}, nil)
}

// expect checks whether the subscriber's watch has fired, and what its next receive returns.
func (s *subscriber) expect(fired bool, bodies string) {
	s.g.t.Helper()
	synctest.Wait()
	if got := s.fired.Swap(false); got != fired {
		s.g.t.Errorf("watch fired = %v, want %v", got, fired)
	}
	got, err := s.receive()
	if err != nil {
		s.g.t.Fatal(err)
	}
	s.g.expect(got, bodies)
}

func TestOnlyOldestExclusiveSubscriberReceives(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		plain := g.subscriber(core.AttachOptions{Priority: 5})
		first, second := g.subscriber(core.AttachOptions{Exclusive: true}), g.subscriber(core.AttachOptions{Exclusive: true})
		g.send("1", "2", "3")
		plain.expect(false, "")
		second.expect(false, "")
		first.expect(false, "1")
		first.Pause()
		second.expect(false, "")
		if first.Close() {
			g.t.Error("Close reported the last subscriber, but two remain")
		}
		first.expect(false, "")
		first.watch.Cancel()
		plain.expect(false, "")
		second.expect(true, "2")
		second.Close()
		plain.expect(true, "3")
		if !plain.Close() {
			g.t.Error("Close did not report the last subscriber")
		}
	})
}

func TestLowerPriorityReceivesWhileHigherIsPaused(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		g.subscriber(core.AttachOptions{Priority: 9}).Pause()
		low, high := g.subscriber(core.AttachOptions{Priority: -1}), g.subscriber(core.AttachOptions{})
		g.send("1", "2", "3")
		low.expect(false, "")
		high.Pause()
		low.expect(true, "1")
		high.expect(false, "2")
		low.expect(false, "")
		low.watch.Cancel()
		high.Pause()
		low.expect(false, "3")
	})
}

func TestOutrankedSubscriberPassesOnItsWakeup(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		low := g.subscriber(core.AttachOptions{})
		low.expect(false, "")
		high := g.subscriber(core.AttachOptions{Priority: 1})
		high.expect(false, "")
		g.send("1")
		low.expect(true, "")
		high.expect(true, "1")
		low.expect(true, "")
	})
}

func TestRankedSubscriberDoesNotOutliveItsQueue(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		old := g.subscriber(core.AttachOptions{Exclusive: true})
		if err := g.n.client.Delete(g.t.Context(), "q"); err != nil {
			g.t.Fatal(err)
		}
		if _, _, err := g.n.client.Declare(g.t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			g.t.Fatal(err)
		}
		if _, err := old.receive(); !errors.Is(err, core.ErrNoQueue) {
			g.t.Errorf("receive from the new queue: got %v, want ErrNoQueue", err)
		}
		if old.Close() {
			g.t.Error("Close reported the last subscriber, which would auto-delete the new queue")
		}
	})
}
