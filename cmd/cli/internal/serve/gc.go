package serve

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

// GCPercent is the garbage collection target that the broker uses if the GOGC environment variable is not set. It is
// lower than Go's default of 100, which saves about 100 MiB of memory.
//
// Most of a large heap is storage caches and write buffers, which contain no pointers to scan, so the extra collections
// are cheap. For a small heap, tuneGC raises the target.
const GCPercent = 40

// Garbage collection while the heap is small. With the usual target (GCPercent), a node under load would collect dozens
// of times a second. A node's headroom is the garbage that it allows between collections, within the limits GCPercent
// and maxGCPercent.
const (
	maxGCPercent   = 200
	gcTuneInterval = 500 * time.Millisecond

	// A standalone node gets headroom only during a burst of traffic.
	standaloneHeadroomBytes = 24 << 20
	// A clustered node allocates several copies of each log record, and creates garbage even when it is idle.
	clusterHeadroomBytes = 48 << 20
	// Frequent collections lower the throughput of small messages, above all with many connections to scan. Allow more
	// garbage while the process allocates more than busyObjects objects per gcTuneInterval.
	busyObjects                 = 100_000
	busyStandaloneHeadroomBytes = 64 << 20
	busyClusterHeadroomBytes    = 128 << 20

	// A burst of traffic begins when the process allocates more than burstBytes or busyObjects in one interval. It is
	// over after quietIntervals consecutive intervals with less than quietBytes each.
	burstBytes     = 32 << 20
	quietBytes     = 8 << 20
	quietIntervals = 4

	// A process that allocates less than idleBytes in an interval is checked less often.
	idleBytes        = 1 << 20
	idleTuneInterval = time.Second
)

// tuneGC adapts the garbage collector to the heap size until ctx ends. It also returns unused memory to the operating
// system after a burst of traffic. The runtime would keep that memory until its next collection, which can be two
// minutes away under light traffic.
func tuneGC(ctx context.Context, clustered bool) {
	samples := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/heap/allocs:bytes"},
		{Name: "/gc/heap/allocs:objects"},
	}
	var bursts burstDetector
	metrics.Read(samples)
	percent := 0
	bytes := samples[1].Value.Uint64()
	objects := samples[2].Value.Uint64()
	for {
		metrics.Read(samples)
		recentBytes := samples[1].Value.Uint64() - bytes
		recentObjects := samples[2].Value.Uint64() - objects
		bytes += recentBytes
		objects += recentObjects
		headroom := gcHeadroom(clustered, recentBytes, recentObjects)
		if p := gcPercentFor(samples[0].Value.Uint64(), headroom); p != percent {
			percent = p
			debug.SetGCPercent(p)
		}
		if recentObjects > busyObjects {
			bursts.begin()
		}
		if bursts.ended(bytes) {
			debug.FreeOSMemory()
		}
		interval := gcTuneInterval
		if recentBytes < idleBytes && bursts.remaining == 0 {
			interval = idleTuneInterval
		}
		if !wait.Tick(ctx.Done(), interval) {
			return
		}
	}
}

// gcHeadroom returns the headroom of a node that allocated the given bytes and objects in the last interval.
func gcHeadroom(clustered bool, bytes, objects uint64) uint64 {
	switch {
	case clustered && objects > busyObjects:
		return busyClusterHeadroomBytes
	case clustered:
		return clusterHeadroomBytes
	case objects > busyObjects:
		return busyStandaloneHeadroomBytes
	case bytes > burstBytes:
		return standaloneHeadroomBytes
	}
	return 0
}

// gcPercentFor returns the GOGC value for a live heap and a headroom of the given sizes in bytes.
func gcPercentFor(live, headroom uint64) int {
	return int(min(max(100*headroom/max(live, 1), GCPercent), maxGCPercent))
}

// burstDetector finds the end of each burst of allocations.
type burstDetector struct {
	allocated uint64 // argument of the previous call to ended
	remaining int    // quiet intervals until the current burst is over; 0 if there is no burst
}

// begin starts or extends a burst.
func (d *burstDetector) begin() { d.remaining = quietIntervals }

// ended reports whether a burst has just ended. Call it once per interval with the total number of bytes that the
// process has allocated.
func (d *burstDetector) ended(allocated uint64) bool {
	recent := allocated - d.allocated
	d.allocated = allocated
	switch {
	case recent > burstBytes, recent >= quietBytes && d.remaining > 0:
		d.begin()
	case d.remaining > 0:
		d.remaining--
		return d.remaining == 0
	}
	return false
}
