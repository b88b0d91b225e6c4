package router_test

import (
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/usertest"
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

func newGatedFixture(t *testing.T, gate *sync.RWMutex, tune ...func(*core.Options)) *fixture {
	return newFixture(t, 2, append(tune, func(o *core.Options) {
		if o.Shard == core.HomeShard {
			o.Committer = gatedCommitter{o.Committer, gate}
		}
	})...)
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

// publishOne starts a send, and returns a channel that receives its result.
func publishOne(c *core.Client, queue string, m core.Message) <-chan error {
	result := make(chan error, 1)
	if err := c.PublishAsync(queue, []core.Message{m}, func(_ []core.Published, err error) { result <- err }); err != nil {
		result <- err
	}
	return result
}

func TestFIFOSendStaysOnAnOverloadedShard(t *testing.T) {
	var gate sync.RWMutex
	f := newGatedFixture(t, &gate)
	f.declare("q", standard())
	f.declare("fifo", fifo())
	group := f.groupOn("fifo", 0)
	release := f.overload(&gate, "q")
	result := publishOne(f.Client(0), "fifo", core.Message{Group: group})
	release()
	f.must(<-result)
	f.wantStored("fifo", 1, 0)
}

func TestSendReturnsToAnOverloadedPartitionAfterAnyRefusal(t *testing.T) {
	for name, chain := range map[string]*core.PublishChain{"plain": nil, "chained": {}} {
		t.Run(name, func(t *testing.T) {
			var gate sync.RWMutex
			f := newGatedFixture(t, &gate, func(o *core.Options) {
				if o.Shard == 1 {
					denyAll := new(access.Policy)
					usertest.Of(o).Access = func() *access.Policy { return denyAll }
				}
			})
			f.declare("q", standard())
			c := f.Shard(0).Engine.Client(core.Principal{Name: "ann"})
			c.Chain = chain
			release := f.overload(&gate, "q")
			result := publishOne(c, "q", core.Message{})
			release()
			f.must(<-result)
			f.wantStored("q", 6, 0)
		})
	}
}

func TestLostOffloadedSendKeepsTheConnection(t *testing.T) {
	var gate sync.RWMutex
	f := newGatedFixture(t, &gate)
	f.declare("q", standard())
	c := f.Client(0)
	c.Connection().OnInterrupt(func(err error) { t.Errorf("the client was interrupted: %v", err) })
	release := f.overload(&gate, "q")
	f.Network.Pause(0, 1)
	result := publishOne(c, "q", core.Message{})
	f.Network.Cut(0, 1)
	release()
	if err := <-result; err != nil { // the send stays local if the link has stalled
		f.wantError(err, core.ErrOutcomeUnknown)
		f.wantStored("q", 5, 0)
	}
}

// A frontend must learn of a refusal before it starts the next send, which the local partition would store.
func TestChainedSendIsRefusedAtOnceIfItsQueueHasALocalPartition(t *testing.T) {
	var gate sync.RWMutex
	f := newGatedFixture(t, &gate)
	small := standard()
	small.MaxMessages = 2
	f.declare("q", standard())
	f.declare("small", small)
	c := f.Client(0)
	c.Chain = new(core.PublishChain)
	f.must(<-publishOne(c, "small", core.Message{}))
	f.must(<-publishOne(c, "small", core.Message{}))
	f.wantStored("small", 1, 1)
	f.wantError(c.PublishAsync("small", []core.Message{{}}, nil), core.ErrQueueFull)

	defer f.overload(&gate, "q")()
	f.wantError(c.PublishAsync("q", []core.Message{{Priority: core.MaxPriority + 1}}, nil), core.ErrInvalidArgument)
}
