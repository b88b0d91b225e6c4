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
	silentPart  = 8                     // resend after AckTimeout/8 without a response
	minResend   = 50 * time.Millisecond // initial backoff, which grows while there is no response
	maxResend   = 200 * time.Millisecond
	maxGapTries = 3 // rejections for a missing acknowledged predecessor before it counts as lost
)

// pendingAppend is an unacknowledged record sent by Append. Resending is safe because it can be stored at
// only one sequence number.
type sent struct {
	prev  uint64
	reply uint64 // suffix of the reply subject
	m     *nats.Msg
	done  func(seq uint64, err error)
	since time.Time
	timer *time.Timer

	again bool  // the record may not have reached a leader
	taken error // set if its sequence number is occupied, by this record or another
	gaps  int   // rejections because an acknowledged predecessor was missing
}

// Append implements cluster.Log. If the log leader changes, unacknowledged records are resent to the new one.
func (l *Log) Append(prev uint64, data []byte, done func(seq uint64, err error)) {
	r := &sent{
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
	r.timer = time.AfterFunc(l.o.AckTimeout/silentPart, func() { l.silent(r) })
	l.sent = append(l.sent, r)
	l.mu.Unlock()
	l.transmit(r)
}

// transmit sends or resends a record.
func (l *Log) transmit(r *sent) {
	switch err := l.nc.PublishMsg(r.m); {
	case errors.Is(err, nats.ErrMaxPayload), errors.Is(err, nats.ErrConnectionClosed):
		l.settle(r, 0, fmt.Errorf("%w: %w", cluster.ErrRefused, err))
	case err != nil:
		l.sendAgain(r)
	}
}

// handleTimeout schedules a resend of an unacknowledged record, or fails it once AckTimeout has passed.
func (l *Log) silent(r *sent) {
	left := l.o.AckTimeout - time.Since(r.since)
	if left <= 0 {
		l.settle(r, 0, cluster.ErrUnknown)
		return
	}
	l.mu.Lock()
	if slices.Contains(l.sent, r) {
		r.timer.Reset(left)
	}
	l.mu.Unlock()
	l.sendAgain(r)
}

func (l *Log) sendAgain(r *sent) {
	l.mu.Lock()
	r.again = true
	l.mu.Unlock()
	select {
	case l.resend <- struct{}{}:
	default:
	}
}

// resendNow skips the resend backoff after a new leader is elected.
func (l *Log) hurry() {
	select {
	case l.led <- struct{}{}:
	default:
	}
}

// complete removes a pending record and calls its callback. Only the first call has an effect.
func (l *Log) settle(r *sent, seq uint64, err error) {
	l.mu.Lock()
	i := slices.Index(l.sent, r)
	if i >= 0 {
		l.sent = slices.Delete(l.sent, i, i+1)
		r.timer.Stop()
	}
	l.mu.Unlock()
	if i >= 0 {
		r.done(seq, err)
	}
}

// handleAck processes a response to a record. A resent record can get several.
func (l *Log) hear(r *sent, a *ack, err error) {
	var wrong *cluster.WrongLastError
	switch {
	case err == nil:
		l.settle(r, a.Seq, nil)
	case errors.Is(err, errNobodyLeads):
		l.sendAgain(r)
	case !errors.As(err, &wrong):
		l.settle(r, 0, err)
	case wrong.Last > r.prev:
		l.mu.Lock()
		r.taken = err
		l.mu.Unlock()
		l.sendAgain(r)
	default:
		l.mu.Lock()
		if len(l.sent) > 0 && l.sent[0] == r {
			r.gaps++
		}
		lost := r.gaps == maxGapTries
		l.mu.Unlock()
		if lost {
			l.settle(r, 0, err)
			return
		}
		l.sendAgain(r)
	}
}

// resendLoop retransmits pending records with backoff until the Log is closed.
func (l *Log) keepSending() {
	for {
		select {
		case <-l.resend:
		case <-l.ended:
			return
		}
		for pause := minResend; l.sendLost(); pause = min(2*pause, maxResend) {
			select {
			case <-time.After(pause):
			case <-l.led:
			case <-l.ended:
				return
			}
			select {
			case <-l.resend: // the server is responding, so keep the backoff short
				pause = minResend / 2
			default:
			}
		}
	}
}

// resendPending resends all pending records, oldest first, if any of them may not have reached a leader. It
// reports whether that was the case.
func (l *Log) sendLost() (some bool) {
	l.mu.Lock()
	all := slices.Clone(l.sent)
	taken := make([]error, len(all))
	for i, r := range all {
		some = some || r.again
		r.taken, taken[i] = nil, r.taken
	}
	l.mu.Unlock()
	for i, r := range all {
		switch {
		case !some:
		case taken[i] != nil:
			l.compare(r, taken[i])
		default:
			l.transmit(r)
		}
	}
	return some
}

// resolveConflict reads the record stored at r's sequence number. r succeeds if it is that record and fails
// with wrong otherwise. If the read fails, r stays pending and is resent.
func (l *Log) compare(r *sent, wrong error) {
	ctx, cancel := context.WithTimeout(context.Background(), moveTryWait)
	defer cancel()
	switch m, err := l.stream.GetMsg(ctx, r.prev+1); {
	case err != nil:
	case bytes.Equal(m.Data, r.m.Data):
		l.settle(r, r.prev+1, nil)
	default:
		l.settle(r, 0, wrong)
	}
}
