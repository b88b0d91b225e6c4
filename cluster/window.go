package cluster

import (
	"math"
	"time"
)

const (
	minWindowBytes = 128 << 10
	minPartBytes   = 72 << 10 // holds a message of 64 KiB
	partsPerWindow = 3        // so that the hops to the log's leader and to its replicas overlap
	// A record of up to this size that is sent alone measures the latency of an idle log.
	maxIdleSampleBytes = 8 << 10
)

// sendWindow limits the bytes in flight to what the log has recently acknowledged within its idle latency plus a twentieth
// of the lease. Records therefore queue only that long on a slow link, and the excess waits in the producers. The window
// about doubles with each round trip on a fast link, and shrinks while it is unused, as TCP's does.
type sendWindow struct {
	lease   time.Duration
	latency time.Duration // of an idle log
	bytes   float64       // acknowledged bytes, which decay exponentially
	at      time.Duration // time for which bytes is valid
}

// limit returns the number of bytes in flight from which the next record must wait.
func (w *sendWindow) limit(now time.Duration) int {
	period := w.lease/20 + min(w.latency, w.lease/4)
	w.bytes *= math.Exp(-float64(now-w.at) / float64(period))
	w.at = now
	return minWindowBytes + int(w.bytes)
}

// partBytes returns the size at which to split a batch.
func (w *sendWindow) partBytes(now time.Duration) int {
	return max(minPartBytes, w.limit(now)/partsPerWindow)
}

// acknowledged records that the log has stored p.
func (w *sendWindow) acknowledged(p *pending, now time.Duration) {
	w.limit(now)
	w.bytes += float64(len(p.data))
	if p.alone && len(p.data) <= maxIdleSampleBytes {
		w.latency += (now - p.sentAt - w.latency) / 2
	}
}
