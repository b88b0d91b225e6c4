package core_test

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
)

// largestChange notes the size of the largest Change.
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

// Clients that all send large messages while a commit is under way do not make one
// Change of them: a cluster ends the lease of a primary whose Change is too large.
func TestLargeMessagesOfManyClientsShareNoChange(t *testing.T) {
	const clients, size, most = 64, 1 << 20, 4<<20 + 1<<20 + 1<<16 // the target, one more message, and what is beside it
	synctest.Test(t, func(t *testing.T) {
		largest, held := new(largestChange), newGate()
		n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) {
			largest.Committer = o.Committer
			held.through(largest)
			o.Committer = held
		}}
		n.open()
		defer n.close()
		if _, _, err := n.client.Declare(t.Context(), "q", core.DefaultQueueConfig(core.KindStandard)); err != nil {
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
		if largest.bytes > most {
			t.Errorf("a Change has %d bytes, want %d at most", largest.bytes, most)
		}
	})
}
