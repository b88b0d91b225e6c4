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

// Bounds of records that are sent again.
const (
	silentPart  = 8                     // of AckTimeout without an answer, and a record is sent again
	minResend   = 50 * time.Millisecond // between two times; longer while nobody answers
	maxResend   = 200 * time.Millisecond
	maxGapTries = 3 // refusals for want of what is acknowledged: the log has lost it
)

// sent is a record that Append has sent, without its answer yet. It may be sent again: it
// is stored at one sequence or not at all.
type sent struct {
	prev  uint64
	reply uint64 // the number in the inbox
	m     *nats.Msg
	done  func(seq uint64, err error)
	since time.Time
	timer *time.Timer

	again bool  // it may not have reached a leader
	taken error // set: something stands at its place, this record or another's
	gaps  int   // times that what is before it was missing, though it is acknowledged
}

// Append implements cluster.Log. Nothing is lost with the leader of the log: what it has
// not answered is sent to the next one.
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

// transmit sends a record, once more or for the first time.
func (l *Log) transmit(r *sent) {
	switch err := l.nc.PublishMsg(r.m); {
	case errors.Is(err, nats.ErrMaxPayload), errors.Is(err, nats.ErrConnectionClosed):
		l.settle(r, 0, fmt.Errorf("%w: %w", cluster.ErrRefused, err))
	case err != nil:
		l.sendAgain(r)
	}
}

// silent is called when a record has had no answer for a while, and when its time is over.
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

// hurry has what is to be sent again sent now: there is a new leader.
func (l *Log) hurry() {
	select {
	case l.led <- struct{}{}:
	default:
	}
}

// settle ends what is to be done for a record. Only the first time counts.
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

// hear takes an answer to a record, of which there may be several.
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

// keepSending sends records again that may not have reached a leader, with all that were
// sent after them, until the Log is closed.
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
			case <-l.resend: // it is answered that nobody leads the log
				pause = minResend / 2
			default:
			}
		}
	}
}

// sendLost sends all that is without an answer, the oldest first, if one of them may not
// have reached a leader.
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

// compare settles a record by what stands at its place: it is stored, or wrong says why it
// is not. If no server can tell, it is sent again.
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
