package core

import "github.com/leasemq/broker/core/internal/lanes"

// DropUnstaged starts to delete a message as an operation would that has forgotten the history. It needs no batch, because
// it must panic before it writes anything.
func DropUnstaged(e *Engine, name string) {
	q := e.queues.get(name)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.journal.PutDrop(nil, &lanes.Lease{Seq: 1})
}
