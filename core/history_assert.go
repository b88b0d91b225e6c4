package core

import (
	"fmt"
	"testing"
)

// entryLedger lets the tests of every package notice an operation that deletes a message and forgets the history. It holds
// the messages whose entries have been written or waived, until they are deleted. Outside tests it is nil and does nothing,
// because a missing entry is no reason to stop a broker.
type entryLedger map[Seq]bool

func newEntryLedger() entryLedger {
	if !testing.Testing() {
		return nil
	}
	return entryLedger{}
}

// allowDeletion records that the entry of a message has been written or waived.
func (l entryLedger) allowDeletion(seq Seq) {
	if l != nil {
		l[seq] = true
	}
}

// waiveEntryLocked declares that a message is about to be deleted without an entry in the history.
func (q *queue) waiveEntryLocked(seq Seq) {
	if q.keepsHistoryLocked() {
		q.history.Load().ledger.allowDeletion(seq)
	}
}

// assertEntryLocked panics in a test unless the entry of a message has been written or waived. The journal calls it for
// every message that it deletes.
func (q *queue) assertEntryLocked(seq Seq) {
	w := q.history.Load()
	if w == nil || w.ledger == nil {
		return
	}
	if q.keepsHistoryLocked() && !w.ledger[seq] {
		panic(fmt.Sprintf("core: message %d of queue %q is deleted without a history entry; see historyWriter", seq, q.name))
	}
	delete(w.ledger, seq)
}
