// Package commit turns an engine's operations into durable changes.
//
// A [Sequencer] collects the edits of many operations in a [Batch], and commits it as one change.Change:
//
//	batch, err := seq.Begin()
//	if err != nil {
//		return err
//	}
//	defer crash.Guard()
//	batch.Put(edit)
//	result := batch.Result()
//	seq.End()
//	return result.Wait()
//
// The caller holds the sequencer lock from Begin to End, and can get a batch in no other way. Any function that takes
// a batch can therefore rely on that lock.
//
// An operation that stores nothing calls [Sequencer.BeginOperation] instead, and gets a memory batch. That batch waits
// only for the commits that the operation must not overtake.
//
// A [Journal] writes the edits of one queue. The [BodyStore] keeps a large body once for all copies of a message, and
// the [Reaper] removes the data of deleted queues and the bodies that no message refers to.
package commit
