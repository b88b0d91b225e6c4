package core_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
)

// slowCommitter is a Committer that a test can pause. While paused, it accepts Changes without blocking but does not
// commit them.
type slowCommitter struct {
	to      core.Committer
	mu      sync.Mutex
	held    bool
	waiting []func()
}

func (s *slowCommitter) Submit(c *change.Change, done func(change.Pos, error)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held {
		s.waiting = append(s.waiting, func() { s.to.Submit(c, done) })
		return
	}
	s.to.Submit(c, done)
}

func (s *slowCommitter) hold(held bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = held
	for _, submit := range s.waiting {
		submit()
	}
	s.waiting = nil
}

// With AsyncCommit, a publish is acknowledged before the commit but delivered only after it.
func TestAsyncCommitAcknowledgesBeforeCommit(t *testing.T) {
	leaseValid, slow := true, &slowCommitter{}
	n := &node{t: t, fs: vfs.NewCrashableMem(), tune: func(o *core.Options) {
		slow.to = o.Committer
		o.Committer, o.AsyncCommit, o.LeaseValid = slow, true, func() bool { return leaseValid }
	}}
	n.open()
	defer n.close()
	ctx := t.Context()
	if _, _, err := n.client.Declare(ctx, "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	slow.hold(true)
	msgs := []core.Message{{Body: []byte("a")}}
	if _, err := n.client.Publish(ctx, "q", msgs, nil); err != nil {
		t.Fatal(err)
	}
	acks := make(chan error, 2)
	for range 2 {
		if err := n.client.PublishAsync("q", msgs, func(_ []core.Published, err error) { acks <- err }); err != nil {
			t.Fatal(err)
		}
		if err := <-acks; err != nil {
			t.Error(err)
		}
	}
	if got, err := n.client.Receive(ctx, "q", core.ReceiveOptions{Max: 1}, nil); err != nil || len(got) > 0 {
		t.Errorf("received %d messages before the commit (error %v), want none", len(got), err)
	}
	leaseValid = false
	if _, err := n.client.Publish(ctx, "q", msgs, nil); !errors.Is(err, core.ErrNotPrimary) {
		t.Errorf("publish without a primary lease: %v, want ErrNotPrimary", err)
	}
	leaseValid = true
	slow.hold(false)
	for got := 0; got < 3; {
		d, err := n.client.Receive(ctx, "q", core.ReceiveOptions{Max: 10, Wait: time.Minute}, nil)
		if err != nil {
			t.Fatal(err)
		}
		got += len(d)
	}
}
