package ledger

import (
	"maps"
	"slices"
	"testing"
	"time"
)

// An account is a queue or subscription that must receive messages.
type account struct {
	name        string
	retention   time.Duration // chosen by the test, or by creating the queue through SQS; 0 for none
	deadLetters *account
}

// An entry is one copy of an acknowledged message that no consumer has processed yet.
type entry struct {
	id       string
	account  *account
	due      time.Time
	earliest time.Time // before due if a wrong clock has shortened the delay
	// When the rules that the test chose allow a discard. The zero time means never.
	retentionEnd, ttlEnd time.Time
	missed               bool // a consumer has emptied the queue without getting it, so no later expiry explains its absence
}

// clockError is how much older a message can become through clock steps that are too small to start a grace period.
const clockError = 5 * time.Minute

func passed(end time.Time) bool { return !end.IsZero() && time.Until(end) < clockError }

func (e entry) mayHaveExpired() bool {
	return !e.missed && (passed(e.retentionEnd) || passed(e.ttlEnd))
}

type ledger struct {
	t                                      *testing.T
	open                                   []entry
	delivered, deadLettered, expired, lost int
}

// acknowledged records that the broker has accepted a message for the given accounts.
func (l *ledger) acknowledged(m message, accounts ...*account) {
	for _, a := range accounts {
		e := entry{id: m.id, account: a, due: time.Now().Add(m.delay)}
		e.earliest = e.due
		if a.retention > 0 {
			e.retentionEnd = e.due.Add(a.retention)
		}
		if m.ttl > 0 {
			e.ttlEnd = time.Now().Add(m.ttl)
		}
		l.open = append(l.open, e)
	}
}

// processed closes one entry. It ignores a duplicate, because delivery is at least once.
func (l *ledger) processed(from *account, id string) {
	i := slices.IndexFunc(l.open, func(e entry) bool { return e.id == id && (e.account == from || e.account.deadLetters == from) })
	switch {
	case i < 0:
		return
	case !passed(l.open[i].earliest):
		l.t.Errorf("%s delivered %s too early by %v", from.name, id, time.Until(l.open[i].earliest))
	case l.open[i].account == from:
		l.delivered++
	default:
		l.deadLettered++
	}
	l.open = slices.Delete(l.open, i, i+1)
}

// emptied records that a consumer has found no more messages.
func (l *ledger) emptied(a *account) {
	before := len(l.open)
	l.open = slices.DeleteFunc(l.open, func(e entry) bool { return e.account == a && e.mayHaveExpired() })
	l.expired += before - len(l.open)
	for i, e := range l.open {
		if e.account == a && time.Since(e.due) >= 0 {
			l.open[i].missed = true
		}
	}
}

// startedAhead records that a broker has started while all clocks were ahead. That shortens delays, and also the TTLs that
// senders chose, which the grace period does not extend.
func (l *ledger) startedAhead(by time.Duration) {
	for i, e := range l.open {
		l.open[i].earliest = e.earliest.Add(-by)
		if !e.ttlEnd.IsZero() && passed(e.ttlEnd.Add(-by)) {
			l.open[i].ttlEnd = time.Now()
		}
	}
}

// snapshot returns the entries that a backup must preserve. After a restore, the grace period suspends their retention.
func (l *ledger) snapshot() []entry {
	kept := slices.DeleteFunc(slices.Clone(l.open), entry.mayHaveExpired)
	for i := range kept {
		kept[i].retentionEnd = time.Time{}
	}
	return kept
}

// rollBack returns to a snapshot. Every queue must have been emptied.
func (l *ledger) rollBack(to []entry) {
	l.open = slices.DeleteFunc(l.open, func(e entry) bool { return !e.missed })
	l.reportLosses("before the restore")
	l.open = to
}

func (l *ledger) close() {
	l.reportLosses("after the restore")
	l.t.Logf("%d delivered, %d dead-lettered, %d expired as chosen, %d lost", l.delivered, l.deadLettered, l.expired, l.lost)
	if min(l.delivered, l.deadLettered, l.expired) == 0 {
		l.t.Error("the month did not produce every outcome")
	}
}

func (l *ledger) reportLosses(when string) {
	lost := map[string][]string{}
	for _, e := range l.open {
		lost[e.account.name] = append(lost[e.account.name], e.id)
	}
	for _, name := range slices.Sorted(maps.Keys(lost)) {
		ids := lost[name]
		l.t.Errorf("%s: %s lost %d messages, from %s to %s", when, name, len(ids), ids[0], ids[len(ids)-1])
	}
	l.lost += len(l.open)
}
