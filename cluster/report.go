package cluster

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/wait"
)

// Report is the replication progress that each broker broadcasts periodically. The primary uses it to trim
// the log and to implement SyncAll.
type Report struct {
	Node       string
	Generation uint32 // generation of the log that the node follows
	Epoch      uint32 // epoch that the node's store has reached
	Applied    uint64 // highest log sequence number applied or skipped
	Durable    uint64 // highest log sequence number that the node's store has synced to disk
	// Pinned is the log position of the oldest snapshot that the node is sending or recently sent. It is nil if there
	// is no such snapshot. The primary keeps the log records after this position, because the peer that restores the
	// snapshot needs them to catch up.
	Pinned   *uint64
	Stopping bool // the node is shutting down
	Behind   bool // see Member.Lag
	Degraded bool // see Options.Degraded
	Primary  bool // the node holds a lease
	// AwaitsLog means that the primary has been waiting unusually long for the log to acknowledge a record.
	AwaitsLog bool
}

// peerReport is the latest report from another node. Times are on the member's clock.
type peerReport struct {
	Report
	// The at field is the arrival time of the node's latest report. A node that is shutting down is an exception: for
	// such a node, the field keeps the arrival time of the first report that had Stopping set.
	at   time.Duration
	last time.Duration // arrival time of the latest report
	// The target field is the sequence number that the peer must have applied by its next report in order to count as
	// in sync. It is the log's last committed sequence number at the time this report arrived.
	target uint64
	inSync bool // SyncAll waits for this node
}

const (
	reportsPerLease = 4       // reports that a broker sends per lease duration
	maxNodes        = 64      // maximum number of live peers tracked; reports from further nodes are ignored
	maxUnsynced     = 1 << 20 // sync the store ahead of schedule once this many bytes await an fsync
)

// HandleReport records another node's report. It is safe for concurrent use.
func (m *Member) HandleReport(r Report) {
	validName := r.Node != "" && len(r.Node) <= maxNodeNameBytes
	if r.Node == m.o.Node || !validName || r.Durable > r.Applied || m.removed(r.Node) {
		return
	}

	l := m.lease.Load()
	now := m.clock()
	latest := peerReport{Report: r, at: now, last: now}
	if l != nil {
		latest.target = l.committed.Load()
		if r.Generation == m.o.Log.Generation() {
			l.observeEpoch(r.Epoch, r.Node)
		}
	}

	m.reportsMu.Lock()
	before, known := m.reports[r.Node]
	if known && before.Stopping && r.Stopping {
		// Keep the arrival time of the first shutdown report. The primary retains log records for a node until
		// Options.TrimAfter has passed since latest.at. A stopping node no longer follows the log, so its further
		// reports must not extend that period.
		latest.at = before.at
	}
	if !known && len(m.reports) >= maxNodes { // brokers that are replaced under new names fill the table
		maps.DeleteFunc(m.reports, func(_ string, h peerReport) bool { return now-h.last > m.o.Lease })
	}
	if known || len(m.reports) < maxNodes {
		steady := known && latest.at-before.at <= m.o.Lease
		caughtUp := l == nil
		if steady {
			caughtUp = before.inSync || r.Applied >= before.target
		}
		latest.inSync = !r.Stopping && r.Generation == m.o.Log.Generation() && caughtUp
		m.reports[r.Node] = latest
	}
	m.reportsMu.Unlock()

	m.trackLag(r)
	if r.Stopping {
		wait.Signal(m.peerStopping)
	}
	if l == nil {
		return
	}
	switch {
	case !r.Stopping && !slices.Contains(*l.trimSet.Load(), r.Node):
		l.wakeTrimmer()
	case m.o.Sync == SyncAll:
		l.wakeMember()
	}
}

// excludeFailedPrimary marks the previous primary as out of sync, so that SyncAll does not wait for that node. After a
// quick failover, the failed node would otherwise look healthy, because its last report is still recent.
func (m *Member) excludeFailedPrimary() {
	m.reportsMu.Lock()
	defer m.reportsMu.Unlock()
	for name, h := range m.reports {
		h.inSync = h.inSync && !h.Primary
		m.reports[name] = h
	}
}

// isStopping reports whether the given node recently announced that it is shutting down.
func (m *Member) isStopping(node string) bool {
	m.reportsMu.Lock()
	defer m.reportsMu.Unlock()
	h := m.reports[node]
	return h.Stopping && m.clock()-h.last <= m.o.Lease
}

// primaryAwaitsLog reports whether the primary is alive, and silent only because a log that elects its leader has stalled.
// A takeover would have to wait for the same log, and then disconnect every client. A primary that makes no progress gives
// up after its grace period.
func (m *Member) primaryAwaitsLog() bool {
	if _, elects := m.o.Log.(LeaderMover); !elects {
		return false // the primary may be the only node that cannot reach the log
	}
	epoch := m.failover.coveredEpoch.Load()
	if epoch == 0 || m.failover.crashSuspected() {
		return false
	}
	for _, h := range m.peerReports() {
		if h.AwaitsLog && h.Generation == m.o.Log.Generation() && h.Epoch >= epoch && m.clock()-h.last < m.o.Lease/2 {
			return true
		}
	}
	return false
}

// peerReports returns a copy of the latest reports from other nodes. It first forgets removed brokers.
func (m *Member) peerReports() map[string]peerReport {
	m.reportsMu.Lock()
	defer m.reportsMu.Unlock()
	maps.DeleteFunc(m.reports, func(node string, _ peerReport) bool { return m.removed(node) })
	return maps.Clone(m.reports)
}

func (m *Member) removed(node string) bool { return m.o.Removed != nil && m.o.Removed(node) }

// furthestPeer returns the name and applied log position of the most advanced peer. The name is empty if no peer is
// ahead of the local node.
func (m *Member) furthestPeer() (node string, seq uint64) {
	at := m.chain.At()
	seq = at.Seq
	for name, h := range m.peerReports() {
		if h.Generation == at.Generation && h.Epoch >= at.Epoch && h.Applied > seq {
			node = name
			seq = h.Applied
		}
	}
	return node, seq
}

// report broadcasts this node's progress.
func (m *Member) report(stopping bool) {
	if m.o.Broadcast == nil {
		return
	}
	r := Report{
		Node:       m.o.Node,
		Generation: m.o.Log.Generation(),
		Epoch:      m.o.Store.Applied().Epoch,
		Durable:    m.durable.Load(),
		Stopping:   stopping,
	}
	// r.Durable must be read before Pinned is called, or the primary could trim records that a peer needs to catch up
	// from a snapshot. The risk comes from a snapshot that is created just after the call to Pinned, and is therefore
	// missing from this report. Because r.Durable was read earlier, that snapshot's position is at least r.Durable. The
	// primary keeps all records after r.Durable anyway.
	r.Applied = max(m.applied.Load(), r.Durable)
	if m.o.Pinned != nil {
		r.Pinned = m.o.Pinned()
	}
	l := m.lease.Load()
	r.Degraded = m.degraded()
	r.Primary = l != nil
	r.AwaitsLog = l != nil && l.awaitsLog()
	m.trackLag(r)
	_, r.Behind = m.Lag()
	m.o.Broadcast(r)
}

// degraded reports whether this node is degraded.
func (m *Member) degraded() bool { return m.o.Degraded != nil && m.o.Degraded() }

// syncLoop periodically syncs the store and broadcasts the durable position, so that the log can be trimmed.
func (m *Member) syncLoop(ctx context.Context) error {
	every := m.o.Lease / reportsPerLease
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-t.C:
		case <-m.syncNeeded:
		}
		if m.stored.Load() > m.durable.Load() {
			if err := m.syncReporting(every); err != nil {
				return err
			}
		}
		m.report(false)
		t.Reset(every)
	}
}

// syncReporting syncs the store, and keeps broadcasting reports while the disk is slow.
func (m *Member) syncReporting(every time.Duration) error {
	synced := make(chan error)
	go func() {
		_, err := m.syncApplied()
		synced <- err
	}()
	for wait := every / 4; ; wait = every {
		select {
		case err := <-synced:
			return err
		case <-time.After(wait):
			m.report(false)
		}
	}
}

// syncApplied syncs the store and returns the durable position.
func (m *Member) syncApplied() (change.LogPosition, error) {
	at, err := m.o.Store.SyncApplied()
	for err == nil {
		old := m.durable.Load()
		if at.Seq <= old || m.durable.CompareAndSwap(old, at.Seq) {
			break
		}
	}
	return at, err
}
