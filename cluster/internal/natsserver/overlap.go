package natsserver

import (
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"unsafe"

	"github.com/nats-io/nats-server/v2/server"
)

// overlappedWAL is a Raft log that lets the leader send an entry while it writes that entry to its own disk. By itself, NATS
// sends an entry only after its fsync. See ADR 7, and section 10.2.1 of Ongaro's thesis on Raft.
//
// The file store is unchanged, and still fsyncs each write. At most one write is in flight, and the next use of the store
// waits for it. The Raft node's last index can be ahead of the disk, but its commit index cannot; see admitCommit.
type overlappedWAL struct {
	log    server.WAL
	node   server.RaftNode
	commit *uint64     // the node's commit index; guarded by the node's lock
	fail   func(error) // reports a failed write to the supervisor

	latest atomic.Pointer[walWrite] // never nil; atomic because NATS compacts and reads the log without the node's lock
}

// walWrite is a write that StoreMsg has started.
type walWrite struct {
	index  uint64
	done   chan struct{} // nil before the first write
	failed bool          // valid once done is closed
}

// noQueueLimit is a size that no queue reaches. A queue needs a limit in order to drop an element.
const noQueueLimit = 1 << 62

// newOverlappedWAL wraps the log of a Raft node, whose lock the caller holds. It also makes the node's queue of committed
// entries count its bytes for the inbox, because the queue has one callback for both purposes.
//
// The node must not be that of the metadata group, which saves its commit index in a file before it adds to the queue.
func newOverlappedWAL(log server.WAL, node server.RaftNode, fail func(error)) *overlappedWAL {
	w := &overlappedWAL{log: log, node: node, commit: field[uint64](node, "commit"), fail: fail}
	w.latest.Store(new(walWrite))
	raftQueue(node, "apply").measure(noQueueLimit, func(p unsafe.Pointer) uint64 {
		entry := (*server.CommittedEntry)(p)
		switch {
		case entry == nil: // marks the end of recovery
			return 0
		case !w.admitCommit(entry.Index):
			return noQueueLimit + 1
		}
		return entryBytes(entry.Entries)
	})
	return w
}

// admitCommit waits until an entry is on this node's disk. If it never will be, admitCommit undoes the commit and returns
// false. The caller holds the locks of the node and of its queue of committed entries.
//
// Invariant: no entry takes effect, on any node, before a majority has it on disk. The leader counts itself toward that
// majority, so its commit must have no effect before its own write has ended. A commit leaves the leader in two ways:
//   - Through the queue of committed entries, to the stream, and from there to acknowledgements, readers, snapshots and
//     replicas that copy the stream. The queue calls admitCommit before it accepts an entry.
//   - As the commit index in heartbeats, later entries and catch-up messages. NATS raises that index and adds to the queue
//     under one hold of the node's lock, and reads the index only under that lock.
//
// A change of leader adds no third way. A new leader counts only the replicas that have stored an entry of its own term, and
// StoreMsg waits for the earlier write first.
func (w *overlappedWAL) admitCommit(index uint64) bool {
	write := w.latest.Load()
	if index < write.index {
		return true
	}
	if w.wait() == nil {
		return true
	}
	*w.commit = min(*w.commit, write.index-1)
	return false
}

// StoreMsg implements server.WAL. On the leader, it returns before the entry is written. NATS does not reuse entry.
func (w *overlappedWAL) StoreMsg(subject string, header, entry []byte, ttl int64) (uint64, int64, error) {
	if err := w.wait(); err != nil {
		return 0, 0, err
	}
	if w.node.State() != server.Leader {
		return w.log.StoreMsg(subject, header, entry, ttl) // a follower's response says that the entry is on disk
	}
	write := &walWrite{index: binary.LittleEndian.Uint64(entry[previousIndexOffset:]) + 1, done: make(chan struct{})}
	w.latest.Store(write)
	go func() {
		index, _, err := w.log.StoreMsg(subject, header, entry, ttl)
		if err == nil && index != write.index {
			err = fmt.Errorf("it was stored as entry %d", index)
		}
		if err != nil {
			write.failed = true
			w.fail(fmt.Errorf("write Raft entry %d: %w", write.index, err))
			w.node.Stop()
		}
		close(write.done) // not deferred, because a panic must not admit the commit
	}()
	return write.index, 0, nil // NATS ignores the timestamp
}

// wait waits for the write in flight. If that fails, the node has stopped, and wait returns server.ErrStoreClosed from then
// on. NATS responds to other errors by deleting the log.
func (w *overlappedWAL) wait() error {
	write := w.latest.Load()
	if write.done != nil {
		<-write.done
	}
	if write.failed {
		return server.ErrStoreClosed
	}
	return nil
}

// The remaining methods implement server.WAL. The interface is not embedded, so that a new method cannot skip the wait.

func (w *overlappedWAL) Type() server.StorageType { return w.log.Type() }

// FastState is called by RAFTZ under the node's lock. Its wait keeps the last index in that report, and so in the progress
// file, from being ahead of the disk.
func (w *overlappedWAL) FastState(state *server.StreamState) {
	_ = w.wait()
	w.log.FastState(state)
}

func (w *overlappedWAL) State() server.StreamState {
	_ = w.wait()
	return w.log.State()
}

func (w *overlappedWAL) Stop() error {
	_ = w.wait()
	return w.log.Stop()
}

func (w *overlappedWAL) Delete(inline bool) error {
	_ = w.wait()
	return w.log.Delete(inline)
}

func (w *overlappedWAL) Truncate(index uint64) error {
	if err := w.wait(); err != nil {
		return err
	}
	return w.log.Truncate(index)
}

func (w *overlappedWAL) LoadMsg(index uint64, m *server.StoreMsg) (*server.StoreMsg, error) {
	if err := w.wait(); err != nil {
		return nil, err
	}
	return w.log.LoadMsg(index, m)
}

func (w *overlappedWAL) RemoveMsg(index uint64) (bool, error) {
	if err := w.wait(); err != nil {
		return false, err
	}
	return w.log.RemoveMsg(index)
}

func (w *overlappedWAL) Compact(index uint64) (uint64, error) {
	if err := w.wait(); err != nil {
		return 0, err
	}
	return w.log.Compact(index)
}

func (w *overlappedWAL) Purge() (uint64, error) {
	if err := w.wait(); err != nil {
		return 0, err
	}
	return w.log.Purge()
}

func (w *overlappedWAL) PurgeEx(subject string, index, keep uint64) (uint64, error) {
	if err := w.wait(); err != nil {
		return 0, err
	}
	return w.log.PurgeEx(subject, index, keep)
}
