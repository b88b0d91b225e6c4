package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
)

// followedLeases is how long a valid record vouches for the log, in lease durations. It covers an ordinary failover.
const followedLeases = 2

// promote tries to make this node the primary by appending an epoch record. If another primary is alive or the log is
// unavailable, promote returns a nil lease and a nil error. The caller then goes back to following the log as a
// standby.
func (m *Member) promote(ctx context.Context) (*Lease, error) {
	if m.ownSilence() {
		return nil, nil
	}
	if err := m.checkEnd(ctx); fatal(err) != nil {
		return nil, fatal(err)
	} else if err != nil {
		m.retryLog.Warn("promotion failed: cannot determine the end of the log", "error", err)
		m.failover.retry()
		return nil, nil
	}
	trying, cancel := context.WithTimeout(ctx, m.o.Lease)
	defer cancel()
	for {
		l, last, err := m.claim(trying)
		if l != nil || fatal(err) != nil {
			return l, fatal(err)
		}
		at := m.chain.At().Seq
		switch {
		case err != nil:
			m.retryLog.Warn("promotion failed: cannot append to the log", "error", err)
		case last < at:
			return nil, lostRecords("this node", at, last)
		case last > at:
			alive, err := m.catchUp(trying, last)
			if fatal(err) != nil {
				return nil, fatal(err)
			}
			if err == nil && !alive && !m.chain.skipped { // skipped records need checkEnd again
				continue
			}
			if alive {
				m.log.Info("promotion canceled: another node is the primary", "epoch", m.chain.At().Epoch)
				m.failover.restart()
				return nil, nil
			}
			if err != nil {
				m.retryLog.Warn("promotion failed: cannot read the log", "error", err)
			}
		}
		m.failover.retry()
		return nil, nil
	}
}

// ownSilence reports whether the primary may seem silent only because this node is cut off, or was until just now. If so, it
// sets the failover timer. A claim would otherwise depose a healthy primary at the end of the partition.
func (m *Member) ownSilence() bool {
	log, ok := m.o.Log.(LocalLog)
	if !ok || m.vacant() || m.failover.crashSuspected() {
		return false
	}
	next := m.chain.At().Seq + 1
	if log.Isolated() {
		m.retryLog.Warn("promotion postponed: this node is cut off")
		m.isolatedAt = next
		m.failover.retry()
		return true
	}
	if m.isolatedAt == next && m.reconnectedAt != next {
		m.reconnectedAt = next
		m.failover.restart()
		return true
	}
	return false
}

// checkEnd prevents this node's promotion if the log has lost records.
//
// If a node has applied a record beyond the end of the log, the log must have lost that record. checkEnd then fails,
// because promoting this node would discard newer data. The check is skipped if no peer has reported a position ahead of
// this node's, and the log cannot have forked.
func (m *Member) checkEnd(ctx context.Context) error {
	node, seq := m.furthestPeer()
	doubtful := m.mayHaveForked()
	if node == "" && !doubtful {
		return nil
	}
	switch last, err := m.lastSeq(ctx); {
	case err != nil:
		return err
	case last < seq:
		return stop(lostRecords("node "+cmp.Or(node, m.o.Node), seq, last))
	case doubtful:
		return m.checkHistory(ctx)
	}
	return nil
}

// lastSeq calls LastSeq with a timeout of one lease.
func (m *Member) lastSeq(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, m.o.Lease)
	defer cancel()
	return LastSeq(ctx, m.o.Log)
}

// lostRecords returns the error for a log that ends at last, although a node has applied a later record.
func lostRecords(node string, applied, last uint64) error {
	return fmt.Errorf("the log ends at record %d, but %s has applied %d: %w", last, node, applied, ErrDiverged)
}

// mayHaveForked reports whether the log may have lost this node's records and then grown again under another primary.
// A valid record rules that out for the moment, so an ordinary failover does not wait for checkHistory.
func (m *Member) mayHaveForked() bool {
	recent := m.followed && m.SinceLastRecord() <= followedLeases*m.o.Lease
	return m.chain.skipped || (!recent && m.chain.At().Seq > 0)
}

// checkHistory returns a fatal error that wraps ErrDiverged unless the log still holds this node's last valid record.
// The log must have reached this node's position.
//
// Following a log that has lost records and grown again does not always reveal the conflict: the new records may end at
// this node's position, or be skipped for their lower epoch. A promotion would then discard another primary's writes.
func (m *Member) checkHistory(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, m.o.Lease)
	defer cancel()
	at := m.chain.At()
	seq := m.chain.lastValid
	diverged := stop(fmt.Errorf("the log lost this node's record %d of epoch %d, and has other writes in its place: %w",
		seq, at.Epoch, ErrDiverged))
	err := ErrTrimmed // record 0 stands for the state from which the log began
	if seq > 0 {
		err = m.o.Log.Read(ctx, seq, seq, func(e Entry) error {
			if !m.chain.endsWith(e.Data) {
				return diverged
			}
			return nil
		})
	}
	switch {
	case !errors.Is(err, ErrTrimmed):
		return err
	case at.Seq-seq > 2*maxDepth:
		// Late writes cannot explain more skipped records than a former and a current primary have in flight.
		return diverged
	}
	return nil
}

// claim tries to make this node the primary. It appends an epoch record right after the last record that the node
// applied.
//
// If the log does not end at the last applied record, the append fails, and claim returns a nil lease and the log's
// last sequence number.
func (m *Member) claim(ctx context.Context) (l *Lease, last uint64, err error) {
	at := m.chain.At()
	if at.Epoch >= maxEpoch {
		return nil, 0, stop(fmt.Errorf("all %d epochs are used up", uint32(maxEpoch)))
	}
	vacated := m.epoch
	body := Epoch{Node: m.o.Node, Instance: m.o.Instance}
	records, err := m.epochRecords(body, m.pads())
	if err != nil {
		return nil, 0, stop(err)
	}
	sent := m.clock()
	first, err := m.o.Log.AppendAtomic(ctx, at.Seq, records)
	var wrong *WrongLastError
	switch {
	case errors.As(err, &wrong):
		return nil, wrong.Last, nil
	case err != nil:
		return nil, 0, err
	case first != at.Seq+1:
		return nil, 0, fmt.Errorf("epoch record is at %d, want %d: %w", first, at.Seq+1, ErrUnknown)
	}
	for i, data := range records {
		if _, err := m.apply(Entry{Seq: first + uint64(i), Data: data}, nil); err != nil {
			return nil, 0, stop(err)
		}
	}
	clean := vacated != nil && vacated.Vacant && vacated.Clean
	if !clean {
		m.excludeFailedPrimary()
	}
	m.log.Info("this node is the primary", "epoch", at.Epoch+1, "from", first)
	continues := at.Seq > m.startedAt.Load()
	l, err = newLease(m, sent, clean, continues)
	return l, 0, stop(err)
}

// epochRecords encodes the records that begin the next epoch: the epoch record, a record that announces the length of
// this node's cover (see CoverRecord), and empty pad records.
//
// The pads make the log reject any records that the previous primary still has in flight. Each late record can be
// stored only at one specific sequence number, and the pads occupy those numbers first.
func (m *Member) epochRecords(body Epoch, pads int) ([][]byte, error) {
	at := m.chain.At()
	r := Record{Kind: KindEpoch, Epoch: at.Epoch + 1, Time: m.time.now(), Prev: at.Hash, Body: body.append(nil)}
	records := [][]byte{r.Append(nil)}
	pad := Record{Kind: KindPad, Epoch: r.Epoch, Time: r.Time, Prev: HashOf(records[0])}
	if m.o.statedPerMille > 0 {
		statement, err := m.coverStatement(&r)
		if err != nil {
			return nil, err
		}
		batch := Record{Kind: KindBatch, Epoch: r.Epoch, Time: r.Time, Prev: pad.Prev, Body: statement}
		records = append(records, batch.Append(nil))
		pad.Prev = HashOf(records[1])
	}
	// Add pads until the requested number of records follows the epoch record. The record that announces the cover also
	// occupies a sequence number, so it replaces one pad.
	for len(records) <= pads {
		records = append(records, pad.Append(nil))
	}
	return records, nil
}

// pads returns the number of pad records to write on promotion: one for each record that the previous primary could
// still have in flight.
func (m *Member) pads() int {
	if m.o.noPads {
		return 0
	}
	return maxDepth
}

// catchUp applies the log up to the given sequence number. It reports whether the applied records show that another
// node is an active primary.
func (m *Member) catchUp(ctx context.Context, last uint64) (alive bool, err error) {
	err = m.o.Log.Read(ctx, m.chain.At().Seq+1, last, func(e Entry) error {
		s, err := m.apply(e, nil)
		if err != nil {
			return stop(err)
		}
		if s.Epoch != nil {
			// A new epoch begins here, so discard what earlier records showed. The epoch's primary is another node,
			// except in two cases: this process began the epoch, or the epoch is vacant (has no primary).
			alive = !m.ownsEpoch && !s.Epoch.Vacant
		} else if s.Valid && s.Kind != KindPad && !m.ownsEpoch && !m.vacant() {
			alive = true
		}
		return nil
	})
	return alive, err
}

// vacant reports whether the current epoch has no primary.
func (m *Member) vacant() bool { return m.epoch != nil && m.epoch.Vacant }
