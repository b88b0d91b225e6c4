package jetstream

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster"
)

// Retransmission settings.
const (
	resendDivisor = 8                     // resend after AckTimeout/8 without a response
	minResend     = 50 * time.Millisecond // initial backoff, which grows while there is no response
	maxResend     = 200 * time.Millisecond
	// maxGapTries is how often the server may reject a record because the previous record is missing from the log.
	// After that many rejections, the append fails.
	maxGapTries = 3
)

// pendingAppend is a record that Append has sent but the server has not acknowledged. Resending cannot create a
// duplicate, because the server stores the record only at sequence number prev+1.
type pendingAppend struct {
	prev uint64
	// reply is the number at the end of this record's NATS reply subject. It is used to match the server's responses to
	// the record.
	reply uint64
	m     *nats.Msg
	done  func(seq uint64, err error)
	since time.Time
	timer *time.Timer

	needsResend bool // the record may not have reached a leader
	// conflict is set if the server says that sequence number prev+1 is taken. The record stored there may be this one,
	// from an earlier attempt.
	conflict error
	// gaps counts how often the server rejected this record because the previous one is missing from the log.
	// Rejections are not counted while an earlier record is pending, because that record may still fill the gap.
	gaps int
}

// Append implements cluster.Log. If the log leader changes, unacknowledged records are resent to the new one.
func (l *Log) Append(prev uint64, data []byte, done func(seq uint64, err error)) {
	r := &pendingAppend{
		prev: prev, done: done, since: time.Now(),
		m: &nats.Msg{Subject: l.subject, Data: data, Header: nats.Header{headerExpectedLast: {strconv.FormatUint(prev, 10)}}},
	}
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		done(0, errClosed)
		return
	}
	l.last++
	r.reply = l.last
	r.m.Reply = l.inbox + strconv.FormatUint(r.reply, 36)
	r.timer = time.AfterFunc(l.o.AckTimeout/resendDivisor, func() { l.handleTimeout(r) })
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
		l.scheduleResend(r)
	}
}

// handleTimeout schedules a resend of an unacknowledged record. Once AckTimeout has passed, the append fails instead.
func (l *Log) handleTimeout(r *pendingAppend) {
	left := l.o.AckTimeout - time.Since(r.since)
	if left <= 0 {
		l.complete(r, 0, cluster.ErrUnknown)
		return
	}
	l.mu.Lock()
	if slices.Contains(l.appends, r) {
		r.timer.Reset(left)
	}
	l.mu.Unlock()
	l.scheduleResend(r)
}

func (l *Log) scheduleResend(r *pendingAppend) {
	l.mu.Lock()
	r.needsResend = true
	l.mu.Unlock()
	select {
	case l.resend <- struct{}{}:
	default:
	}
}

// resendNow triggers an immediate resend of the pending records. It is called when a new log leader is elected.
func (l *Log) resendNow() {
	select {
	case l.leaderElected <- struct{}{}:
	default:
	}
}

// complete removes a pending record and calls its callback. Only the first call has an effect.
func (l *Log) complete(r *pendingAppend, seq uint64, err error) {
	l.mu.Lock()
	i := slices.Index(l.appends, r)
	if i >= 0 {
		l.appends = slices.Delete(l.appends, i, i+1)
		r.timer.Stop()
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
		l.scheduleResend(r)
	case !errors.As(err, &wrong):
		l.complete(r, 0, err)
	case wrong.Last > r.prev:
		l.mu.Lock()
		r.conflict = err
		l.mu.Unlock()
		l.scheduleResend(r)
	default:
		l.mu.Lock()
		if len(l.appends) > 0 && l.appends[0] == r {
			r.gaps++
		}
		lost := r.gaps == maxGapTries
		l.mu.Unlock()
		if lost {
			l.complete(r, 0, err)
			return
		}
		l.scheduleResend(r)
	}
}

// resendLoop retransmits pending records with backoff until the Log is closed.
func (l *Log) resendLoop() {
	for {
		select {
		case <-l.resend:
		case <-l.ended:
			return
		}
		for pause := minResend; l.resendPending(); pause = min(2*pause, maxResend) {
			select {
			case <-time.After(pause):
			case <-l.leaderElected:
			case <-l.ended:
				return
			}
			select {
			case <-l.resend:
				// Another resend was requested during the pause. That suggests that the server is responding, so reset
				// the backoff.
				pause = minResend / 2
			default:
			}
		}
	}
}

// resendPending resends all pending records, oldest first, if any of them may have failed to reach a leader. It reports
// whether a resend was needed.
func (l *Log) resendPending() (needed bool) {
	l.mu.Lock()
	all := slices.Clone(l.appends)
	conflicts := make([]error, len(all))
	for i, r := range all {
		needed = needed || r.needsResend
		r.conflict, conflicts[i] = nil, r.conflict
	}
	l.mu.Unlock()
	for i, r := range all {
		switch {
		case !needed:
		case conflicts[i] != nil:
			l.resolveConflict(r, conflicts[i])
		default:
			l.transmit(r)
		}
	}
	return needed
}

// resolveConflict is called when the server rejects r because its sequence number is taken. The record stored there may
// be r itself, from an earlier attempt, so resolveConflict reads that record:
//   - If the record equals r, the append succeeds.
//   - If the record differs, the append fails with the given error.
//   - If the record cannot be read, r stays pending and is resent.
func (l *Log) resolveConflict(r *pendingAppend, wrong error) {
	ctx, cancel := context.WithTimeout(context.Background(), moveTryWait)
	defer cancel()
	switch m, err := l.stream.GetMsg(ctx, r.prev+1); {
	case err != nil:
	case bytes.Equal(m.Data, r.m.Data):
		l.complete(r, r.prev+1, nil)
	default:
		l.complete(r, 0, wrong)
	}
}
