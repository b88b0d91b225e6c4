package node

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/internal/metric"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/storage"
)

const (
	fallbackMemoryLimit = 4 << 30  // applies if the system does not report its memory
	programBytes        = 48 << 20 // resident part of the executable, which the Go runtime does not count
	heapAlarmMargin     = 32 << 20 // the heap is full when it is this close to three quarters of the limit
	minCommitBytes      = 20 << 20 // exceeds the largest message under the default max_message_size
	largeStoreLimit     = 4 << 30  // lowest node.memory_limit that selects storage.LargeProfile
	heapCheckInterval   = time.Second
	// heapAlarmChecks is how many checks in a row must find the heap full. The copies that commits and compactions make
	// of large messages are freed sooner.
	heapAlarmChecks = 3
)

var errHeapFull = fmt.Errorf("%w: the node is close to node.memory_limit", core.ErrQuota)

// MemoryLimit returns node.memory_limit. The default is the cgroup's limit or the system's memory, whichever is lower.
func MemoryLimit(c configs.Node) int64 {
	if c.MemoryLimit > 0 {
		return c.MemoryLimit
	}
	limit, err := memlimit.FromSystem()
	if err != nil {
		limit = fallbackMemoryLimit
	}
	if cgroup, err := memlimit.FromCgroup(); err == nil {
		limit = min(limit, cgroup)
	}
	return min(max(int64(limit), configs.MinMemoryLimit), configs.MaxMemoryLimit)
}

// RuntimeMemoryLimit returns the soft memory limit to give the Go runtime, assuming that the process runs only this
// node. The result is below the node's memory limit, to leave room for the executable and for heap growth during a
// garbage collection.
func RuntimeMemoryLimit(c configs.Node) int64 {
	limit := MemoryLimit(c)
	return limit - limit/8 - min(programBytes, limit/4) // stay above the level at which watchHeap blocks producers
}

// memory divides the node's memory limit among the node's components. Part of the limit is assigned to no component.
// That part covers uncollected garbage, commits in progress, password hashing and replication.
type memory struct {
	limit   int64
	clients *budget.Pool
	log     *slog.Logger
	alarm   atomic.Bool // true while producers are blocked because the heap is nearly full
}

func newMemory(c configs.Config, log *slog.Logger) *memory {
	limit := MemoryLimit(c.Node)
	shared := sharedBytes(limit)
	if c.Storage.InMemory {
		shared = min(shared, limit*2/5) // the stored data takes a quarter
	}
	return &memory{limit: limit, clients: budget.NewSharedPool(shared, limit/5, log), log: log}
}

// sharedBytes returns the memory that connections, their buffers, stored subscriptions, message groups and leases share.
// A small limit has a smaller part to share, because the rest of the process does not shrink with it.
func sharedBytes(limit int64) int64 { return max(limit*3/8, limit*2/3-programBytes*3/2) }

// storeProfile returns the store's cache sizes, which fitStore then reduces under a small limit. Only a limit that the
// operator has set selects the large profile: detected memory may be shared with other programs.
func storeProfile(c configs.Node) storage.Profile {
	if c.MemoryLimit >= largeStoreLimit {
		return storage.LargeProfile()
	}
	return storage.DefaultProfile()
}

func (m *memory) fitStore(o *storage.Options) {
	o.Profile.CacheBytes = int(min(int64(o.Profile.CacheBytes), m.limit/8))
	o.Profile.MemTableBytes = int(min(int64(o.Profile.MemTableBytes), m.limit/32))
	o.Profile.CompactionBytes = int(min(m.limit/8, math.MaxInt32))
	o.MemoryBytes = uint64(m.limit / 4)
}

func (m *memory) fitEngine(o *core.Options) {
	o.Memory = m.clients
	o.WindowBytes = min(core.DefaultWindowBytes, m.limit/16)
	o.BindingBytes = m.limit / 2
	// Loading a queue can take groups and leases beyond their capacity, so they must not borrow all that is free.
	o.GroupBytes = m.limit / 4
	o.LeaseBytes = m.limit / 8
	o.CopyBytes = m.limit / 8
	o.CommitBytes = max(minCommitBytes, m.limit/16)
}

// start enforces the node's memory limit in the background until the returned function is called.
func (m *memory) start(blockProducers func(error)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { m.clients.Run(ctx) })
	// Watch the heap only if the Go runtime's memory limit is at or below the node's limit. A higher runtime limit
	// suggests that the node is embedded in a larger program. The heap then also holds that program's data, so its size
	// says little about the node.
	if debug.SetMemoryLimit(-1) <= m.limit {
		running.Go(func() { m.watchHeap(ctx, blockProducers) })
	}
	return func() { cancel(); running.Wait() }
}

// watchHeap blocks producers while the live heap is close to the memory limit. Consumers keep running, which frees
// memory.
//
// Blocking producers is a last resort. It is needed because some allocations cannot be refused in advance, such as
// those for loading in-flight messages from storage.
func (m *memory) watchHeap(ctx context.Context, blockProducers func(error)) {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	full := func() bool {
		metrics.Read(sample)
		return int64(sample[0].Value.Uint64()) > m.limit/4*3-heapAlarmMargin
	}
	var streak int
	for wait.Tick(ctx.Done(), heapCheckInterval) {
		if full() {
			runtime.GC() // measure again: the live heap size is updated only by a garbage collection
		}
		streak++
		if !full() {
			streak = 0
		}
		switch alarm := streak >= heapAlarmChecks; {
		case m.alarm.Swap(alarm) == alarm:
		case alarm:
			m.log.Warn("memory is nearly full; rejecting publishes", "limit_bytes", m.limit)
			blockProducers(errHeapFull)
		default:
			m.log.Info("memory is available again")
			blockProducers(nil)
		}
	}
}

func (m *memory) collect(ch chan<- prometheus.Metric) {
	s := m.clients.Stats()
	alarm := 0
	if m.alarm.Load() {
		alarm = 1
	}
	metric.Gauge(ch, "broker_memory_limit_bytes", "The node's memory limit.", m.limit)
	metric.Gauge(ch, "broker_memory_client_budget_bytes", "Memory that all connections together may hold.", s.Limit)
	metric.Gauge(ch, "broker_memory_client_bytes", "Estimated memory that connections hold.", s.Used)
	metric.Gauge(ch, "broker_memory_full", "1 while producers are refused because memory is low.", alarm)
	metric.Counter(ch, "broker_memory_refusals_total",
		"Requests refused and buffered messages dropped for lack of memory.", s.Refused)
	metric.Counter(ch, "broker_memory_evictions_total", "Connections closed for holding too much memory.", s.Evicted)
}
