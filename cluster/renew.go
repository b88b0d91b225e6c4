package cluster

import (
	"errors"
	"fmt"
	"time"
)

// heartbeatRetry is how soon the primary tries again when it could not send a heartbeat. This short delay is used when
// responses to clients are being held until a heartbeat confirms that this node is still the primary.
const heartbeatRetry = 2 * time.Millisecond

// minStoreRate is the speed, in bytes per second, at which a working store writes a large change at the least.
const minStoreRate = 2 << 20

var errStoreStalled = errors.New("this node's store has stalled")

// renew sends heartbeats until the lease ends, and ends it after the grace period. It never uses the disk.
func (l *Lease) renew() {
	m := l.member
	t := time.NewTimer(0)
	defer t.Stop()
	for paused := false; ; {
		select {
		case <-l.renewNeeded:
		case <-t.C:
		case <-l.done:
			return
		}
		now := m.clock()
		cause := ErrUnknown
		if l.storeStalled(now) {
			cause = errStoreStalled
		}
		l.mu.Lock()
		silence := now - l.ackedAt
		l.mu.Unlock()
		switch {
		case silence >= m.grace():
			l.depose(fmt.Errorf("the lease was not renewed for %v: %w", m.grace(), cause))
		case silence >= m.validity() && !paused:
			m.log.Warn("cannot renew the lease; pausing clients", "epoch", l.epoch, "error", cause)
		case silence < m.validity() && paused:
			m.log.Info("lease renewed; resuming clients", "epoch", l.epoch)
		}
		paused = silence >= m.validity()
		t.Reset(l.heartbeatIfDue(now))
	}
}

// storeStalled reports whether the member has been applying one record for half a lease. The primary then stops renewing
// its lease, so that a standby takes over. Until then it continues, because the stall may be short or affect all nodes.
func (l *Lease) storeStalled(now time.Duration) bool {
	return l.applyTime(now) > l.member.o.Lease/2 && int64(now) > l.busyUntil.Load()
}

// expectWrite gives the store time for a large change before it can count as stalled. A standby would have to write the same
// change. The time also covers the following records, which may have to wait until the change has been flushed.
func (l *Lease) expectWrite(bytes int) {
	if excess := bytes - maxReusedBytes; excess > 0 {
		end := l.member.clock() + time.Duration(excess)*time.Second/minStoreRate
		l.busyUntil.Store(max(l.busyUntil.Load(), int64(end)))
	}
}

// storeBehind reports whether the member has been applying one record for longer than the cover. Responses then wait,
// because a core that acknowledges writes before their commit could not pass them to the log.
func (l *Lease) storeBehind(now time.Duration) bool {
	return l.applyTime(now) > l.member.leaseShare(coverPerMille)
}

// applyTime returns how long the member has been applying its current record, or 0.
func (l *Lease) applyTime(now time.Duration) time.Duration {
	if since := time.Duration(l.applyingSince.Load()); since != 0 {
		return now - since
	}
	return 0
}

// heartbeatIfDue sends a heartbeat record, unless another record renews the lease. It returns when to call it again.
func (l *Lease) heartbeatIfDue(now time.Duration) (next time.Duration) {
	every := l.member.o.Lease / heartbeatsPerLease
	l.mu.Lock()
	next = l.sentAt + every - now
	awaited := l.renewed != nil
	l.mu.Unlock()
	switch {
	case next > 0 && !awaited:
		return next
	case !l.idle(), l.storeStalled(now), next > 0 && l.storeBehind(now):
		return every / 4
	case !l.sendMu.tryLock():
		return heartbeatRetry
	}
	defer l.sendMu.unlock()
	if l.idle() { // otherwise l.send might wait
		l.send(KindHeartbeat, make([]byte, recordHeaderBytes), &pending{})
	}
	return every
}

// awaitsLog returns the value of Report.AwaitsLog.
func (l *Lease) awaitsLog() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err == nil && len(l.inFlight) > 0 && l.member.clock()-l.inFlight[0].sentAt > l.member.o.Lease/retryDivisor
}

// observeEpoch ends the lease if another node has seen a later epoch, unless that may be the result of its own handover.
func (l *Lease) observeEpoch(epoch uint32, node string) {
	l.mu.Lock()
	superseded := epoch > l.epoch && !l.leaving
	l.mu.Unlock()
	if superseded {
		l.depose(fmt.Errorf("node %s has reached epoch %d", node, epoch))
	}
}

// depose ends the lease involuntarily.
func (l *Lease) depose(err error) {
	if l.failure() == nil {
		l.member.log.Warn("this node is no longer the primary", "epoch", l.epoch, "error", err)
	}
	l.fail(err)
}

// grace returns how long the primary keeps its lease and its clients after the log's last acknowledgement.
func (m *Member) grace() time.Duration { return GraceLeases * m.o.Lease }
