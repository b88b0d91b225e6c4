// Package flow measures the recent traffic of a queue: its rates, the trend of its backlog, its failed deliveries and
// its largest producers. It needs no timer, and its memory per queue is bounded. Times are in Unix milliseconds.
package flow

import (
	"slices"

	"github.com/leasemq/broker/core/inspect"
)

const (
	bucketMS = 10_000
	// periods is the number of consecutive periods in which a growing backlog must rise. A period has one bucket, or two
	// for producers that send in batches. The newest period is incomplete.
	periods    = 5
	maxBuckets = 2 * periods

	minGrowth     = 10   // messages
	noiseFraction = 0.02 // a smaller change of the backlog, relative to the traffic, is no trend
	minDrainMS    = 5000 // shortest period from which a drain rate is estimated

	// Failures within roundMS of the first form one round, so that one crash of a consumer raises no alarm.
	roundMS           = 1000
	minFailures       = 3
	minFailedFraction = 0.2 // of the deliveries, if others succeed
	minMixedRounds    = 3   // if other deliveries succeed
	minStreakRounds   = 2   // if none does
	minReturnRounds   = 5   // if none does, and the messages were only returned
	maxStreakPauseMS  = 3_600_000
)

// Failure says how a delivery ended without an acknowledgement.
type Failure uint8

// The values of Failure.
const (
	TimedOut Failure = iota
	Rejected
	// Returned means a release or a disconnect. Healthy consumers return prefetched messages too, so this matters only while
	// nothing is acknowledged.
	Returned
	numFailures
)

// failures counts failed deliveries.
type failures struct {
	count  [numFailures]uint32
	rounds uint32
}

func (f *failures) definite() float64 { return float64(f.count[TimedOut]) + float64(f.count[Rejected]) }

// bucket holds the traffic of bucketMS.
type bucket struct {
	first, lowest           int64 // messages in the queue
	published, acknowledged uint32
	failures
}

// merge combines consecutive buckets, given the newest first.
func merge(buckets []bucket) bucket {
	sum := buckets[0]
	for _, b := range buckets[1:] {
		sum.first = b.first
		sum.lowest = min(sum.lowest, b.lowest)
		sum.published += b.published
		sum.acknowledged += b.acknowledged
		sum.rounds += b.rounds
		for kind, n := range b.count {
			sum.count[kind] += n
		}
	}
	return sum
}

// Window holds the recent traffic of one queue. Call Advance before each other method. It is not safe for concurrent use.
type Window struct {
	now, bucketAt      int64    // bucketAt is the start of buckets[0]
	messages           int64    // see Advance
	buckets            []bucket // the newest first
	connections, hosts ranking

	streak            failures // since the last acknowledgement
	streakAt, roundAt int64    // starts of the streak and of the latest round
	lastFailed        *inspect.Client
}

// NewWindow starts to measure a queue that has the given number of messages.
func NewWindow(now, messages int64) *Window {
	return &Window{now: now, bucketAt: now, buckets: []bucket{{first: messages, lowest: messages}}}
}

// Advance sets the time, and the number of messages that the queue has before the next event.
func (w *Window) Advance(now, messages int64) {
	w.now = max(w.now, now)
	w.messages = messages
	w.buckets[0].lowest = min(w.buckets[0].lowest, messages)
	if now-w.bucketAt < bucketMS {
		return
	}
	elapsed := (now - w.bucketAt) / bucketMS
	w.bucketAt += elapsed * bucketMS
	for range min(elapsed, maxBuckets) {
		kept := w.buckets[:min(len(w.buckets), maxBuckets-1)]
		w.buckets = slices.Insert(kept, 0, bucket{first: messages, lowest: messages})
		w.connections.shift()
		w.hosts.shift()
	}
}

// Publish counts n new messages. The producer is nil if it is unknown.
func (w *Window) Publish(by *Producer, n uint32) {
	w.buckets[0].published += n
	if by != nil {
		w.connections.add(by.connectionKey, by, n)
		w.hosts.add(by.hostKey, by, n)
	}
}

// Acknowledge counts a successful delivery.
func (w *Window) Acknowledge() {
	w.buckets[0].acknowledged++
	w.streak = failures{}
}

// Fail counts a failed delivery to the given receiver.
func (w *Window) Fail(kind Failure, receiver *inspect.Client) {
	if w.streak == (failures{}) || w.now-w.roundAt > maxStreakPauseMS {
		w.streak = failures{}
		w.streakAt = w.now
	}
	b := &w.buckets[0]
	if w.now-w.roundAt >= roundMS {
		w.roundAt = w.now
		w.streak.rounds++
		b.rounds++
	}
	w.streak.count[kind]++
	b.count[kind]++
	if kind != Returned || b.definite() == 0 {
		w.lastFailed = receiver
	}
}

// Flow returns the measurements without the producers.
func (w *Window) Flow() inspect.Flow {
	n, rising := w.span()
	sum := merge(w.buckets[:n])
	seconds := w.seconds(n)
	f := inspect.Flow{
		Seconds:      seconds,
		Published:    float64(sum.published) / seconds,
		Acknowledged: float64(sum.acknowledged) / seconds,
		Failures:     w.failed(n),
	}
	if rising {
		f.Growth = float64(w.messages-sum.first) / seconds
	} else {
		f.Growth = w.decline(n) // zero or negative
	}
	return f
}

// span returns the number of buckets to report on, and whether the backlog has kept rising in them.
func (w *Window) span() (n int, rising bool) {
	for size := 1; size*periods <= len(w.buckets); size++ {
		if w.rises(size) {
			return size * periods, true
		}
	}
	return min(periods, len(w.buckets)), false
}

// seconds returns the time that the n newest buckets cover.
func (w *Window) seconds(n int) float64 {
	return max(1, float64(w.now-w.bucketAt+int64(n-1)*bucketMS)/1000)
}

// rises reports whether the backlog has kept rising over periods of the given number of buckets. It compares their lowest
// points, which stay level if consumers catch up between bursts.
func (w *Window) rises(size int) bool {
	period := func(i int) bucket { return merge(w.buckets[i*size : (i+1)*size]) }
	for i := range periods - 1 {
		if period(i).lowest <= period(i+1).lowest {
			return false
		}
	}
	all := merge(w.buckets[:size*periods])
	growth := float64(w.messages - all.first)
	return w.messages > period(1).first && growth >= max(minGrowth, noiseFraction*float64(all.published))
}

// decline returns the negative growth since the backlog's peak in the n newest buckets, or 0 if it is not falling.
func (w *Window) decline(n int) float64 {
	peak := 0
	for i, b := range w.buckets[:n] {
		if b.first > w.buckets[peak].first {
			peak = i
		}
	}
	since := merge(w.buckets[:peak+1])
	seconds := w.seconds(peak + 1)
	fall := float64(since.first - w.messages)
	if since.acknowledged == 0 || seconds*1000 < minDrainMS || fall <= noiseFraction*float64(since.acknowledged) {
		return 0
	}
	return -fall / seconds
}

// failed reports on the n newest buckets if many of their deliveries have failed. Otherwise it considers the failures since
// the last acknowledgement, which a long visibility timeout spreads too thinly for the buckets.
func (w *Window) failed(n int) inspect.Failed {
	sum := merge(w.buckets[:n])
	seconds := w.seconds(n)
	settled := sum.definite() + float64(sum.acknowledged)
	frequent := sum.rounds >= minMixedRounds && sum.definite() >= max(minFailures, minFailedFraction*settled)
	if !frequent {
		betweenRounds := w.messages > 0 && w.now-w.roundAt <= maxStreakPauseMS
		current := sum.rounds > 0 || betweenRounds
		keepsFailing := w.streak.rounds >= minStreakRounds && w.streak.definite() >= minFailures
		repeated := w.streak.rounds >= minReturnRounds || keepsFailing
		if !current || !repeated {
			return inspect.Failed{}
		}
		sum = bucket{failures: w.streak}
		seconds = float64(w.now-w.streakAt) / 1000
	}
	return inspect.Failed{
		Seconds: seconds, Acknowledged: int64(sum.acknowledged), Last: w.lastFailed,
		TimedOut: int64(sum.count[TimedOut]),
		Rejected: int64(sum.count[Rejected]),
		Returned: int64(sum.count[Returned]),
	}
}
