package jetstream

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/internal/wait"
)

// A record is resent only if the leader is known to lack it, because a second copy would slow a slow link further. To find
// out, the Log sends a probe: an empty append that the leader rejects with its last sequence number. The probe takes the
// same route as the records, so it cannot overtake them.
const (
	probeDivisor  = 8 // probe after AckTimeout/8 without progress, in addition to the usual latency
	probeInterval = 50 * time.Millisecond
	probeMark     = "-" // precedes the number in a probe's reply subject
)

// pendingAppend is a record that Append has sent but the server has not acknowledged. Resending cannot create a
// duplicate, because the server stores the record only at sequence number prev+1.
type pendingAppend struct {
	prev uint64
	// reply is the number at the end of this record's NATS reply subject. It is used to match the server's responses to
	// the record.
	reply uint64
	m     *nats.Msg
	sum   uint32 // checksum of the record
	done  func(seq uint64, err error)
	since time.Time
	timer *time.Timer

	sent     uint64 // value of Log.last at the latest transmission
	doubtful bool   // the record may not have reached the current leader
	reads    int    // calls of readFor that timed out; only resendLoop uses it
	// conflict is set if the server says that sequence number prev+1 is taken. The record stored there may be this one,
	// from an earlier attempt.
	conflict error
}

// Append implements cluster.Log. If the log leader changes, unacknowledged records are resent to the new one. Appends
// fail after the log has acknowledged nothing for cluster.GraceLeases times AckTimeout.
func (l *Log) Append(prev uint64, data []byte, done func(seq uint64, err error)) {
	r := &pendingAppend{
		prev:  prev,
		done:  done,
		since: time.Now(),
		sum:   crc32.ChecksumIEEE(data),
		m: &nats.Msg{
			Subject: l.subject,
			Data:    data,
			Header:  nats.Header{headerExpectedLast: {strconv.FormatUint(prev, 10)}},
		},
	}
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		done(0, errClosed)
		return
	}
	l.last++
	r.reply = l.last
	r.sent = l.last
	r.m.Reply = l.inbox + strconv.FormatUint(r.reply, 36)
	r.timer = time.AfterFunc(l.o.AckTimeout/probeDivisor, l.wakeResendLoop)
	l.appends = append(l.appends, r)
	l.mu.Unlock()
	l.transmit(r)
}

// transmit sends or resends a record.
func (l *Log) transmit(r *pendingAppend) {
	switch err := l.nc.PublishMsg(r.m); {
	case errors.Is(err, nats.ErrMaxPayload), errors.Is(err, nats.ErrConnectionClosed):
		l.complete(r, 0, fmt.Errorf("%w: %w", cluster.ErrRefused, err))
	case err != nil:
		l.doubt(r)
	}
}

// doubt makes resendLoop find out what has become of r.
func (l *Log) doubt(r *pendingAppend) {
	l.mu.Lock()
	r.doubtful = true
	l.mu.Unlock()
	l.wakeResendLoop()
}

func (l *Log) wakeResendLoop() { wait.Signal(l.resend) }

// resendNow asks a newly elected leader which of the pending records it lacks.
func (l *Log) resendNow() {
	l.mu.Lock()
	for _, r := range l.appends {
		r.doubtful = true
	}
	l.mu.Unlock()
	l.wakeResendLoop()
	wait.Signal(l.leaderElected)
}

// complete removes a pending record and calls its callback. Only the first call has an effect.
func (l *Log) complete(r *pendingAppend, seq uint64, err error) {
	l.mu.Lock()
	i := slices.Index(l.appends, r)
	if i >= 0 {
		l.appends = slices.Delete(l.appends, i, i+1)
		r.timer.Stop()
	}
	if i >= 0 && err == nil {
		l.acked.advance(seq, seq, r.sum)
		l.progressAt = time.Now()
		// The limit keeps one stall from delaying the detection of the next.
		l.latency += min(l.progressAt.Sub(r.since)-l.latency, l.o.AckTimeout/probeDivisor) / 4
	}
	l.mu.Unlock()
	if i >= 0 {
		r.done(seq, err)
	}
}

// handleAck processes the server's response to a record. A resent record can get several responses.
func (l *Log) handleAck(r *pendingAppend, a *ack, err error) {
	var wrong *cluster.WrongLastError
	switch {
	case err == nil:
		l.complete(r, a.Seq, nil)
	case errors.Is(err, errLeaderUnavailable):
		l.doubt(r)
	case !errors.As(err, &wrong):
		l.complete(r, 0, err)
	case wrong.Last > r.prev:
		l.mu.Lock()
		r.conflict = err
		l.mu.Unlock()
		l.doubt(r)
	default:
		l.mu.Lock()
		l.acked.observe(wrong.Last)
		// The previous record is neither pending nor acknowledged, so nothing will fill the gap.
		ahead := slices.Index(l.appends, r) == 0 && r.prev > l.acked.last
		l.mu.Unlock()
		if ahead {
			l.complete(r, 0, err)
			return
		}
		l.doubt(r)
	}
}

// silenceLocked returns how long pending records have been waiting without an acknowledgement of any record.
func (l *Log) silenceLocked(now time.Time) time.Duration {
	if len(l.appends) == 0 {
		return 0
	}
	return min(now.Sub(l.appends[0].since), now.Sub(l.progressAt))
}

// resendLoop watches overdue records until the Log is closed.
func (l *Log) resendLoop() {
	for {
		select {
		case <-l.resend:
		case <-l.ended:
			return
		}
		for l.checkPending() {
			select {
			case <-time.After(probeInterval):
			case <-l.leaderElected:
			case <-l.ended:
				return
			}
		}
	}
}

// checkPending sends a probe if a record may have been lost, resolves conflicts, and fails the records that have timed
// out. It reports whether any record is overdue.
func (l *Log) checkPending() (overdue bool) {
	l.mu.Lock()
	all := slices.Clone(l.appends)
	silence := l.silenceLocked(time.Now())
	patience := l.o.AckTimeout / probeDivisor
	doubtful := silence >= patience+min(2*l.latency, l.o.AckTimeout)
	conflicts := make([]error, len(all))
	for i, r := range all {
		doubtful = doubtful || r.doubtful
		conflicts[i] = r.conflict
		r.conflict = nil
	}
	l.last++
	reply := l.inbox + probeMark + strconv.FormatUint(l.last, 36)
	l.mu.Unlock()
	if silence >= cluster.GraceLeases*l.o.AckTimeout {
		for _, r := range all {
			l.complete(r, 0, cluster.ErrUnknown)
		}
		return true
	}
	if len(all) > 0 {
		l.verifyAcked(all[0])
	}
	if doubtful {
		probe := &nats.Msg{
			Subject: l.subject,
			Reply:   reply,
			Header:  nats.Header{headerExpectedLast: {strconv.FormatUint(probeSeq, 10)}},
		}
		_ = l.nc.PublishMsg(probe) // another one follows
	}
	for i, r := range all {
		if conflicts[i] != nil && !l.resolveConflict(r, conflicts[i]) {
			break
		}
	}
	if doubtful {
		return true
	}
	return len(all) > 0 && time.Since(all[0].since) >= patience
}

// handleProbe processes a response to probe number n. It resends the earlier records that the leader lacks. The leader may
// not acknowledge the others, if it got them from its predecessor, so they count as conflicts.
func (l *Log) handleProbe(n uint64, err error) {
	wrong, ok := errors.AsType[*cluster.WrongLastError](err)
	if !ok {
		return
	}
	var lost []*pendingAppend
	l.mu.Lock()
	l.acked.observe(wrong.Last)
	for _, r := range l.appends {
		switch {
		case r.prev < wrong.Last:
			r.conflict = wrong
		case wrong.Last < l.acked.last, l.acked.inDoubt(): // see ackedAppend
		case r.sent < n || lost != nil: // the leader also rejects the records that follow a lost one
			r.sent = l.last
			r.doubtful = false
			lost = append(lost, r)
		}
	}
	l.mu.Unlock()
	for _, r := range lost {
		l.transmit(r)
	}
}

// resolveConflict is called when the server rejects r because its sequence number is taken. The record stored there may
// be r itself, from an earlier attempt, so resolveConflict reads that record:
//   - If the record equals r, the append succeeds.
//   - If the record differs, the append fails with the given error.
//   - If the record cannot be read, r stays pending, and the result is false.
func (l *Log) resolveConflict(r *pendingAppend, wrong error) bool {
	l.mu.Lock()
	pending := slices.Contains(l.appends, r)
	l.mu.Unlock()
	if !pending {
		return true
	}
	data, err := l.readFor(r, r.prev+1)
	switch {
	case err != nil:
	case bytes.Equal(data, r.m.Data):
		l.complete(r, r.prev+1, nil)
	default:
		l.complete(r, 0, wrong)
	}
	return err == nil
}

// readFor reads a stored record that decides the outcome of r.
func (l *Log) readFor(r *pendingAppend, seq uint64) ([]byte, error) {
	// A short timeout skips a replica that does not respond. It grows, in case the link is slow.
	ctx, cancel := context.WithTimeout(context.Background(), min(moveTryWait<<min(r.reads, 5), l.o.AckTimeout/2))
	defer cancel()
	m, err := l.stream.GetMsg(ctx, seq)
	if err == nil {
		return m.Data, nil
	}
	if ctx.Err() != nil {
		r.reads++
	}
	return nil, err
}

// ackedAppend describes the latest append that the log has acknowledged.
//
// If a server says that the log ends before it, either that server is a deposed leader or the log has lost records. After
// a loss, another primary can fill the log up to the same sequence number, and the log would accept a resent record that
// no other node applies. So nothing is resent until the acknowledged record has been read back. If it cannot be, the
// pending appends time out.
type ackedAppend struct {
	first, last uint64 // sequence numbers; they differ for an atomic batch
	sum         uint32 // checksum of the first record
	disputed    bool   // a server has said that the log ends earlier
	verified    bool   // the first record has been read back since then
}

func (a *ackedAppend) advance(first, last uint64, sum uint32) {
	if last > a.last {
		*a = ackedAppend{first: first, last: last, sum: sum}
	}
}

// observe records where the log ends according to a server.
func (a *ackedAppend) observe(last uint64) { a.disputed = a.disputed || last < a.last }

func (a *ackedAppend) inDoubt() bool { return a.disputed && !a.verified }

// verifyAcked reads the acknowledged record back if it is in doubt. If another record has taken its place, the oldest
// pending append fails.
func (l *Log) verifyAcked(oldest *pendingAppend) {
	l.mu.Lock()
	acked := l.acked
	l.mu.Unlock()
	if !acked.inDoubt() {
		return
	}
	data, err := l.readFor(oldest, acked.first)
	if err != nil {
		return
	}
	if crc32.ChecksumIEEE(data) != acked.sum {
		l.complete(oldest, 0, fmt.Errorf("the log has lost the acknowledged record %d", acked.first))
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.acked == acked {
		l.acked.verified = true
	}
}
