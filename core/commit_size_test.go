package core_test

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// largestChange is a Committer that records the size of the largest Change.
type largestChange struct {
	core.Committer
	bytes int
}

func (l *largestChange) Submit(c *change.Change, done func(change.Pos, error)) {
	n := 0
	for i := range c.Edits {
		n += len(c.Edits[i].Value)
	}
	l.bytes = max(l.bytes, n)
	l.Committer.Submit(c, done)
}

// Messages that arrive during a commit normally share the next Change. If they are large, they must be split across
// several Changes instead.
//
// In a cluster, one huge Change could take so long to commit that the primary's lease expires.
func TestConcurrentLargeMessagesAreSplitAcrossChanges(t *testing.T) {
	tier.NoRace(t)
	const clients, size, limit = 64, 1 << 20, 4<<20 + 1<<20 + 1<<16 // limit = target batch size + one message + overhead
	synctest.Test(t, func(t *testing.T) {
		largest, held := new(largestChange), newGate()
		n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) {
			largest.Committer = o.Committer
			held.through(largest)
			o.Committer = held
		}}
		n.open()
		defer n.close()
		if _, _, err := n.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			t.Fatal(err)
		}
		held.hold()
		var all sync.WaitGroup
		for range clients {
			all.Go(func() {
				if _, err := n.client.Publish(t.Context(), "q", []core.Message{{Body: make([]byte, size)}}, nil); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		held.release()
		all.Wait()
		if largest.bytes > limit {
			t.Errorf("a Change has %d bytes, want %d at most", largest.bytes, limit)
		}
	})
}

// The copies of a small message can be as large as a large message. The publishes must run in parallel to overfill a batch.
func TestConcurrentFanOutsAreSplitAcrossChanges(t *testing.T) {
	tier.NoRace(t)
	const clients, queues, header, limit = 32, 250, 12 << 10, 8 << 20 // limit = target batch size + one publish + overhead
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(8))

	withService(t, func(n *serviceNode) {
		for i := range queues {
			name := fmt.Sprint("q", i)
			n.declare(settings.QueueConfig{}, name)
			n.ok(n.as("").Bind(n.t.Context(), core.Binding{Filter: serviceTopic, Queue: name}))
		}
		largest := &largestChange{Committer: n.db}
		n.gate.through(largest)
		n.gate.hold()
		m := core.Message{Attributes: []core.Attribute{{Kind: core.AttributeProperty, Name: "h", Value: make([]byte, header)}}}
		var all sync.WaitGroup
		for range clients {
			all.Go(func() {
				if _, err := n.try(m); err != nil {
					n.t.Error(err)
				}
			})
		}
		synctest.Wait()
		n.gate.release()
		all.Wait()
		if largest.bytes > limit {
			n.t.Errorf("a Change has %d bytes, want %d at most", largest.bytes, limit)
		}
	})
}

// A Change that does not fit in the log stops the primary.
func TestRetainedMessagesCountTowardTheSizeOfACommit(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	const logBytes = 64 << 20
	withService(t, func(n *serviceNode) {
		tune := n.tune
		n.tune = func(o *core.Options) {
			tune(o)
			o.LogBytes = logBytes
		}
		n.close()
		n.open()
		n.declare(settings.QueueConfig{}, "ann", "operator")
		n.ok(n.as("").Bind(n.t.Context(), core.Binding{Filter: serviceTopic, Queue: "operator"}))
		largest := &largestChange{Committer: n.db}
		n.gate.through(largest)
		commit := func(halfMebibytes int) error {
			tx, m := n.client.Begin(), text("costly"+strings.Repeat("x", 1<<19-100))
			for range halfMebibytes {
				n.ok(tx.PublishTopic(core.TopicPublish{Topic: serviceTopic, Messages: []core.Message{m}, Retain: true}))
			}
			_, err := tx.Commit(n.t.Context())
			return err
		}
		n.ok(commit(39))
		n.add("ann", costly(tagged("ann", "", ""), 0))
		if err := commit(39); !errors.Is(err, core.ErrTooLarge) || largest.bytes > logBytes/10*9 {
			n.t.Errorf("the commit returned %v, and a Change has %d MiB; want ErrTooLarge", err, largest.bytes>>20)
		}
		n.ok(commit(24))
	})
}
