package router_test

import (
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
)

// gatedCommitter holds back commits while its gate is locked.
type gatedCommitter struct {
	change.Committer
	gate *sync.RWMutex
}

func (g gatedCommitter) Submit(c *change.Change, done func(change.Pos, error)) {
	g.gate.RLock()
	defer g.gate.RUnlock()
	g.Committer.Submit(c, done)
}

// overload makes one commit of shard 0 slow, and then keeps four sends waiting there until the result is called.
func (f *fixture) overload(gate *sync.RWMutex, queue string) (release func()) {
	var pending sync.WaitGroup
	publish := func() {
		pending.Add(1)
		f.must(f.Client(0).PublishAsync(queue, []core.Message{{}}, func([]core.Published, error) { pending.Done() }))
	}
	gate.Lock()
	publish()
	time.Sleep(100 * time.Millisecond) // the duration of the slow commit
	gate.Unlock()
	pending.Wait()
	gate.Lock()
	for range 4 {
		publish()
	}
	return func() {
		gate.Unlock()
		pending.Wait()
	}
}

func newGatedFixture(t *testing.T, gate *sync.RWMutex) *fixture {
	return newFixture(t, 2, func(o *core.Options) {
		if o.Shard == core.HomeShard {
			o.Committer = gatedCommitter{o.Committer, gate}
		}
	})
}

func TestOverloadedPartitionPassesSendsOn(t *testing.T) {
	var gate sync.RWMutex
	f := newGatedFixture(t, &gate)
	f.declare("q", standard())
	release := f.overload(&gate, "q")
	f.AwaitLink(0, 1, true)
	f.must(f.Client(0).PublishAsync("q", []core.Message{{}}, nil))
	release()
	f.eventually("the send is stored", func() bool { return f.local(0, "q").Messages+f.local(1, "q").Messages == 6 })
	f.wantStored("q", 5, 1)
	f.send(0, "q", "local again")
	f.wantStored("q", 6, 1)
}

func TestSendReturnsToAnOverloadedPartitionIfTheOtherIsFull(t *testing.T) {
	var gate sync.RWMutex
	f := newGatedFixture(t, &gate)
	cfg := standard()
	cfg.MaxMessages = 12
	f.declare("q", cfg)
	f.send(1, "q", numbered("m", 6)...)
	release, result := f.overload(&gate, "q"), make(chan error, 1)
	f.must(f.Client(0).PublishAsync("q", []core.Message{{}}, func(_ []core.Published, err error) { result <- err }))
	release()
	f.must(<-result)
	f.wantStored("q", 6, 6)
}
