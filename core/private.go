package core

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/paced"
)

const privateRecordPrefix = "private/"

// PrivateRecords holds the node's own records on one shard, such as password hashes. No Client can reach them.
type PrivateRecords struct {
	store  change.Index
	commit func(edits []change.Edit, bytes int) error
}

// PrivateRecordsOf gives access to the records until an engine is opened with the same options.
func PrivateRecordsOf(o Options) PrivateRecords {
	return PrivateRecords{o.Store, func(edits []change.Edit, _ int) error {
		return commitNow(o.Committer, &change.Change{Time: o.Boot.LastTime, Edits: edits})
	}}
}

// PrivateRecords gives access to the records while the engine runs.
func (e *Engine) PrivateRecords() PrivateRecords {
	return PrivateRecords{e.store, func(edits []change.Edit, bytes int) error {
		if bytes > e.sizes.commit.fanout {
			return fmt.Errorf("%w: the changes take %d bytes, but one commit holds %d; divide them",
				ErrInvalidArgument, bytes, e.sizes.commit.fanout)
		}
		e.seq.Admit(bytes)
		done, err := e.seq.Write(edits...)
		e.seq.ReleaseAdmission(bytes)
		if err != nil {
			return err
		}
		return done.Wait()
	}}
}

// Scan calls visit for each record, until visit fails. The function may keep the value.
func (p PrivateRecords) Scan(visit func(name string, value []byte) error) error {
	var failed error
	err := paced.Walk(p.store, privateRecordPrefix, "", func(name string, value []byte) bool {
		if value, failed = recordValue(value); failed == nil {
			failed = visit(name[len(privateRecordPrefix):], value)
		}
		return failed == nil
	})
	return cmp.Or(err, failed)
}

// Write stores the records in one commit, and deletes those whose value is nil. It waits until they are durable, even
// with Options.AsyncCommit, and works while publishes are refused for lack of space.
func (p PrivateRecords) Write(records map[string][]byte) error {
	var edits []change.Edit
	bytes := 0
	for _, name := range slices.Sorted(maps.Keys(records)) {
		e := change.Edit{Kind: change.EditDropRecord, Key: []byte(privateRecordPrefix + name)}
		if value := records[name]; value != nil {
			e.Kind = change.EditPutRecord
			e.Value = slices.Concat([]byte{clientRecordVersion}, value)
		}
		edits = append(edits, e)
		bytes = bytes + len(e.Key) + len(e.Value)
	}
	return p.commit(edits, bytes)
}
