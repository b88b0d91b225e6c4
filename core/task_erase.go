package core

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/commit"
)

// PruneErased deletes what has been erased but is still stored: the data that an engine removes in the background, and the
// filters that earlier releases kept with finished tasks. It is meant for the copy of a store that becomes a backup, which
// no engine may be using. Reads need not see the edits that were passed to write.
//
// It reports whether it has kept bodies that may be erased, because a damaged message could refer to them.
func PruneErased(store Store, write func(change.Edit) error) (incomplete bool, _ error) {
	var failure error
	err := store.Records(moveTaskPrefix, "", func(_ string, value []byte) bool {
		if t, err := decodeMoveTask(value); err == nil && t.redactIfFinished() {
			failure = write(t.put())
		}
		return failure == nil
	})
	if err := errors.Join(err, failure); err != nil {
		return false, err
	}
	return commit.PruneErased(store, write)
}

// redactIfFinished forgets the filter's values once the task has no more use for them. It reports whether t has changed.
func (t *moveTask) redactIfFinished() bool { return !t.State.Active() && t.Filter.Redact() }

// redactStored removes the filter that an earlier release has kept with a finished task.
func (m *taskTable) redactStored(t *moveTask) error {
	if !t.redactIfFinished() {
		return nil
	}
	batch, err := m.engine.seq.Begin()
	if err != nil {
		return err
	}
	defer m.engine.seq.End()
	batch.Put(t.put())
	return nil
}

// auditMatches records how many messages matched the filter of a task that has ended. Only the admin API offers filters,
// and its entry for the task's start names the operator.
func (m *taskTable) auditMatches(t *MoveTask) {
	if t.Filter.IsZero() {
		return
	}
	entry := audit.Entry{
		Kind: audit.Changed, Protocol: "admin", Action: "task.finish", Resource: t.Source,
		Reason: fmt.Sprintf("task %x: %d matched the filter", uint64(t.ID), t.ToMove),
	}
	if t.History {
		entry.Resource += " (history)"
	}
	m.engine.audit.Record(entry)
}
