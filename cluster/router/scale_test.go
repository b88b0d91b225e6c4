package router_test

import (
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// meteredCommitter counts the bytes that a shard would append to its log.
type meteredCommitter struct {
	change.Committer
	bytes *atomic.Int64
}

func (m meteredCommitter) Submit(c *change.Change, done func(change.Pos, error)) {
	// Stamps depend on the time that the workload takes, not on its messages.
	work := *c
	work.Edits = slices.DeleteFunc(slices.Clone(c.Edits), func(e change.Edit) bool { return string(e.Key) == "client/shards/identity" })
	if len(work.Edits) > 0 {
		encoded, _ := work.AppendBinary(nil) // the store reports an invalid change
		m.bytes.Add(int64(len(encoded)))
	}
	m.Committer.Submit(c, done)
}

// shardWork is the work that one shard has done for a workload.
type shardWork struct{ messages, logBytes int64 }

// workloadMessages is the number of messages that runWorkload sends.
const workloadMessages = 4000

// runWorkload sends, receives and deletes messages in batches of 10. The producer function returns the shard through
// which a batch is sent. Each message has its own group on a FIFO queue.
func runWorkload(t *testing.T, shards int, cfg settings.QueueConfig, producer func(batch int) int, consumer int) []shardWork {
	logs := make([]atomic.Int64, shards)
	f := &fixture{routertest.New(t, shards, func(o *core.Options) { o.Committer = meteredCommitter{o.Committer, &logs[o.Shard]} }), t}
	f.declare("q", cfg)
	work := make([]shardWork, shards)
	for shard := range work {
		work[shard].logBytes = -logs[shard].Load()
	}
	for batch := range workloadMessages / 10 {
		msgs := make([]core.Message, 10)
		for i := range msgs {
			msgs[i].Body = make([]byte, 200)
			if cfg.Kind == settings.KindFIFO {
				msgs[i].Group = fmt.Sprintf("group-%04d", 10*batch+i)
			}
		}
		_, errs, err := f.Client(producer(batch)).PublishEach(t.Context(), "q", msgs, nil, nil)
		f.must(errors.Join(append(errs, err)...))
	}
	for shard := range work {
		work[shard].messages = f.local(shard, "q").Messages
	}
	f.consume(consumer, "q", workloadMessages)
	for shard := range work {
		work[shard].logBytes += logs[shard].Load()
	}
	return work
}

func TestShardsShareTheWorkEvenly(t *testing.T) {
	tier.Integration(t)
	for name, c := range map[string]struct {
		cfg     settings.QueueConfig
		oneNode bool
	}{
		"standard queue with producers at every shard": {standard(), false},
		"FIFO queue with producers at every shard":     {fifo(), false},
		"FIFO queue with producers at one node":        {fifo(), true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var baseline float64 // log bytes per message with one shard
			for _, shards := range []int{1, 2, 4} {
				producer := func(batch int) int {
					if c.oneNode {
						return 0
					}
					return batch % shards
				}
				for shard, w := range runWorkload(t, shards, c.cfg, producer, 0) {
					perMessage := float64(w.logBytes) / float64(w.messages)
					if shards == 1 {
						baseline = perMessage
					}
					if want := workloadMessages / shards; math.Abs(float64(w.messages)/float64(want)-1) > 0.1 {
						t.Errorf("shard %d of %d committed %d messages, want %d within 10%%", shard, shards, w.messages, want)
					}
					if perMessage < 200 || math.Abs(perMessage/baseline-1) > 0.1 {
						t.Errorf("shard %d of %d logged %.1f bytes per message, want %.1f within 10%%", shard, shards, perMessage, baseline)
					}
				}
			}
		})
	}
}

func TestOnlyTheOwningShardCommits(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	for _, cfg := range []settings.QueueConfig{standard(2), fifo(2)} {
		work := runWorkload(t, 3, cfg, func(batch int) int { return batch % 3 }, core.HomeShard)
		if !slices.Equal(work[:2], []shardWork{{}, {}}) || work[2].messages != workloadMessages {
			t.Errorf("work by shard: got %+v, want all of it on shard 2", work)
		}
	}
}

func liveHeapBytes() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// The test does not run in parallel with others, because it measures the heap.
func TestMemoryIsBoundedWhileShardsStall(t *testing.T) {
	const producers, sends, bodyBytes, limit = 8, 500, 64 << 10, 64 << 20 // the producers offer 250 MiB
	f := &fixture{routertest.New(t, 3), t}
	f.declare("q", standard(1, 2)) // with a choice of shards, the router keeps a copy of each pending message
	before := liveHeapBytes()
	f.Network.Pause(0, 1)
	f.Network.Pause(0, 2)

	var producing, pending sync.WaitGroup
	var accepted atomic.Int64
	for range producers {
		client, msgs := f.Client(0), []core.Message{{Body: make([]byte, bodyBytes)}}
		producing.Go(func() {
			for range sends {
				pending.Add(1)
				err := client.PublishAsync("q", msgs, func(_ []core.Published, err error) {
					defer pending.Done()
					if !errors.Is(err, core.ErrOutcomeUnknown) {
						t.Errorf("a send to a stalled shard ended with %v, want %v", err, core.ErrOutcomeUnknown)
					}
				})
				if err == nil {
					accepted.Add(bodyBytes)
					continue
				}
				pending.Done()
				if !errors.Is(err, core.ErrShardUnavailable) {
					t.Errorf("a send was refused with %v, want %v", err, core.ErrShardUnavailable)
					return
				}
			}
		})
	}
	producing.Wait()
	// Each of the two links has 8 MiB of credit.
	if got := accepted.Load(); got > 17<<20 {
		t.Errorf("the router accepted %d bytes for stalled shards, want at most the credit of their links", got)
	}
	pending.Wait()
	if grown := liveHeapBytes() - before; grown > limit {
		t.Errorf("the heap has grown by %d bytes, want at most %d", grown, limit)
	}

	f.Network.Heal(0, 1)
	f.AwaitLink(0, 1, true)
	f.send(0, "q", "after the stall")
}
