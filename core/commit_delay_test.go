package core_test

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
)

// latencyCommitter simulates a slow disk by delaying each commit. It also records how many messages each commit stores.
type latencyCommitter struct {
	core.Committer
	delay    time.Duration
	messages []int
}

func (c *latencyCommitter) Submit(ch *change.Change, done func(change.Pos, error)) {
	n := 0
	for i := range ch.Edits {
		if ch.Edits[i].Kind == change.EditPutMessage {
			n++
		}
	}
	c.messages = append(c.messages, n)
	time.Sleep(c.delay)
	c.Committer.Submit(ch, done)
}

// CommitDelay postpones a commit briefly so that more sends can join it. Here, many clients each send again soon after
// every acknowledgement, so they must share commits. With only one client, commits must not be postponed.
func TestBusyClientsShareCommits(t *testing.T) {
	const (
		clients, rounds = 50, 20
		think           = 150 * time.Microsecond // pause between an acknowledgement and the next send
	)
	synctest.Test(t, func(t *testing.T) {
		slow := &latencyCommitter{delay: time.Millisecond}
		n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) {
			slow.Committer = o.Committer
			o.Committer, o.CommitDelay = slow, 3*time.Millisecond
		}}
		n.open()
		defer n.close()
		if _, _, err := n.client.Declare(t.Context(), "q", core.DefaultQueueConfig(core.KindStandard)); err != nil {
			t.Fatal(err)
		}
		send := func() {
			if _, err := n.client.Publish(t.Context(), "q", []core.Message{{Body: []byte("a")}}, nil); err != nil {
				t.Error(err)
			}
		}
		began := time.Now()
		if send(); time.Since(began) != slow.delay {
			t.Errorf("a single send took %v, want the commit latency %v", time.Since(began), slow.delay)
		}
		var wg sync.WaitGroup
		for range clients {
			wg.Go(func() {
				for range rounds {
					send()
					time.Sleep(think)
				}
			})
		}
		wg.Wait()
		full := 0
		for _, m := range slow.messages {
			if m == clients {
				full++
			}
		}
		if full < rounds-2 {
			t.Errorf("%d commits included a message from every client, want about %d; messages per commit: %v", full, rounds, slow.messages)
		}
	})
}
