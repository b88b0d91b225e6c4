package commit

import (
	"cmp"
	"sync"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

// maxPointDeletes determines how the reaper removes the messages of a purged or deleted queue. With up to this many
// messages, it deletes them key by key. With more, it deletes the whole key range at once.
//
// Range deletions are reserved for large queues because storage can sustain only a few per second.
const maxPointDeletes = 1000

// reapRangeInterval is the minimum time between range deletions.
const reapRangeInterval = 500 * time.Millisecond

// reapRuns is the maximum number of range deletions in one commit. When the reaper removes body segments, one range
// deletion covers a whole run of segments with adjacent IDs.
const reapRuns = 16

// reapShared is the most messages and lanes of one queue that the reaper examines per commit for shared bodies.
const reapShared = 512

// ReapTask describes the stored keys that a queue deletion or purge left behind, to be removed in the background.
type ReapTask struct {
	Erase bool // call BodyStore.Erase for the shared bodies

	qid    change.QID
	small  bool
	shared bool // some of the queue's messages may have shared bodies
	// after is the commit that deletes or purges the queue. If it is not nil, the task waits until it is durable.
	after *Result

	next change.Ref // where the search for shared bodies continues
	from change.Seq // that search may skip older messages
}

// Reaper frees storage in the background. It removes the data of deleted or purged queues, and the body segments that
// no message refers to. Its pending work is stored, so it resumes after a restart.
type Reaper struct {
	store  change.Store
	seq    *Sequencer
	life   *lifecycle.State
	bodies *BodyStore

	collecting sync.Mutex // held during a bodyCollection

	wakeup  chan struct{}
	mu      sync.Mutex
	pending []ReapTask
	sharing []ReapTask // tasks that runShared serves; the first is in progress
}

// NewReaper returns a reaper that commits through the sequencer of bodies.
func NewReaper(store change.Store, bodies *BodyStore) *Reaper {
	return &Reaper{store: store, seq: bodies.seq, life: bodies.seq.life, bodies: bodies, wakeup: bodies.wakeup}
}

// Start resumes the queue deletions that were pending at shutdown. Call it after BodyStore.Load.
//
// Deleting a message with a shared body must also decrement the body's reference count. A stored deletion task does not
// say whether its queue had such messages. So if the node stores any shared body, every resumed task checks its queue's
// messages for shared bodies. ReapTask.Erase is not stored either, so every resumed task erases.
func (rp *Reaper) Start() error {
	shared := len(rp.bodies.order) > 0
	err := rp.store.Reaps(func(q change.QID) bool {
		rp.pending = append(rp.pending, ReapTask{Erase: true, qid: q, shared: shared})
		return true
	})
	if err != nil {
		return err
	}
	rp.life.Background("delete purged messages", rp.run)
	return nil
}

// Add enqueues a task.
func (rp *Reaper) Add(r ReapTask) {
	rp.mu.Lock()
	rp.pending = append(rp.pending, r)
	rp.mu.Unlock()
	wait.Signal(rp.wakeup)
}

// next dequeues a task, if there is one.
func (rp *Reaper) next() (r ReapTask, found bool) {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	if found = len(rp.pending) > 0; found {
		r = rp.pending[0]
		rp.pending = rp.pending[1:]
	}
	return r, found
}

func (rp *Reaper) run() {
	for !rp.life.Stopped() {
		some, err := rp.reapSegments()
		if err != nil {
			return // the remaining segments are removed after the next restart
		}
		if some {
			rp.life.Sleep(reapRangeInterval, nil)
		}
		r, found := rp.next()
		if !found && some {
			continue
		}
		if !found {
			select {
			case <-rp.wakeup:
				continue
			case <-rp.life.Closing:
				return
			case <-rp.life.Failed:
				return
			}
		}
		if rp.life.Stopped() || r.after.Wait() != nil {
			return // the task is stored and resumes after a restart
		}
		if err := rp.reapOne(r); err != nil {
			rp.life.LogError("failed to remove data of deleted queue", err, "qid", uint64(r.qid))
		}
	}
}

// reapSegments removes one batch of unreferenced body segments and reports whether there were any.
func (rp *Reaper) reapSegments() (some bool, err error) {
	batch, err := rp.seq.Begin()
	if err != nil {
		return false, err
	}
	defer crash.Guard()
	var runs []change.Ref
	if rp.bodies.dead > 0 {
		runs = rp.bodies.takeDead(reapRuns)
	}
	for _, r := range runs {
		batch.Put(change.Edit{Kind: change.EditReapSegments, Ref: r})
	}
	rp.seq.End()
	return len(runs) > 0, nil
}

// reapOne removes the data of one deleted or purged queue. The same commit deletes the stored marker that says the
// queue still needs reaping (see EditPutReap).
//
// Messages with shared bodies are removed first, one by one, because a bulk deletion would not decrement the bodies'
// reference counts.
func (rp *Reaper) reapOne(r ReapTask) error {
	if r.shared {
		rp.addShared(r)
		return nil
	}
	edits := []change.Edit{{Kind: change.EditReapQueue, Ref: change.Ref{QID: r.qid}}}
	ranged := true
	if r.small {
		few, err := rp.keysOf(r.qid)
		if err != nil {
			return err
		}
		if few != nil {
			edits = few
			ranged = false
		}
	}
	_, err := rp.seq.Write(append(edits, change.Edit{Kind: change.EditDropReap, Ref: change.Ref{QID: r.qid}})...)
	if err == nil && ranged {
		rp.life.Sleep(reapRangeInterval, nil)
	}
	return err
}

// addShared hands a task to runShared, and starts that if necessary.
func (rp *Reaper) addShared(r ReapTask) {
	rp.mu.Lock()
	rp.sharing = append(rp.sharing, r)
	idle := len(rp.sharing) == 1
	rp.mu.Unlock()
	if idle {
		rp.life.Background("delete messages with shared bodies", rp.runShared)
	}
}

// runShared removes the messages with shared bodies, one page of each queue in turn, so that a large queue delays no other.
// It enqueues each task again when only other keys remain. A task can safely start over after an interruption.
func (rp *Reaper) runShared() {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	for len(rp.sharing) > 0 && !rp.life.Stopped() {
		r := rp.sharing[0]
		rp.mu.Unlock()
		err := rp.reapSharedPage(&r)
		if err != nil {
			rp.life.LogError("failed to remove data of deleted queue", err, "qid", uint64(r.qid))
		} else if !r.shared {
			rp.Add(r)
		}
		rp.mu.Lock()
		rp.sharing = rp.sharing[1:]
		if err == nil && r.shared {
			rp.sharing = append(rp.sharing, r)
		}
	}
}

// walkPage visits the task's next messages, the delayed ones last. After the last message, it clears r.shared.
func (r *ReapTask) walkPage(store change.Store, visit func(r change.Ref, rec []byte)) (err error) {
	room := reapShared
	each := func(p change.Place, s change.Seq, rec []byte) bool {
		visit(change.Ref{QID: r.qid, Place: p, Seq: s}, rec)
		r.next = change.Ref{Place: p, Seq: s + 1}
		room--
		return room > 0
	}
	for ; room > 0 && err == nil; room-- {
		p := r.next.Place
		if p.Kind == change.PlaceDelayed {
			eachDelayed := func(due uint64, s change.Seq, rec []byte) bool {
				return each(change.Place{Kind: change.PlaceDelayed, N: due}, s, rec)
			}
			err = store.Delayed(r.qid, p.N, r.next.Seq, lanes.MaxDueTime, eachDelayed)
			r.shared = room == 0
			break
		}
		err = store.Messages(r.qid, p, max(r.next.Seq, r.from), change.MaxSeq, func(s change.Seq, rec []byte) bool {
			return each(p, s, rec)
		})
		if room > 0 {
			r.next = change.Ref{Place: change.Place{Kind: change.PlaceDelayed}}
			lanesErr := store.Lanes(r.qid, p, func(next change.Place, _ []byte) bool {
				r.next.Place = next
				return false
			})
			err = cmp.Or(err, lanesErr)
		}
	}
	return err
}

// reapSharedPage deletes the messages with shared bodies from the task's next page, in one commit.
func (rp *Reaper) reapSharedPage(task *ReapTask) error {
	type found struct {
		r       change.Ref
		segment change.QID
	}
	var page []found
	err := task.walkPage(rp.store, func(r change.Ref, rec []byte) {
		if message.CheckRecord(rec) == nil {
			if ref := message.RecordRef(rec); ref != nil {
				page = append(page, found{r, ref.Segment()})
			}
		}
	})
	if err != nil || len(page) == 0 {
		return err
	}
	rp.seq.Admit(0)
	batch, err := rp.seq.Begin()
	if err != nil {
		return err
	}
	defer crash.Guard()
	for i := range page {
		batch.Put(change.Edit{Kind: change.EditDropMessage, Ref: page[i].r})
		if task.Erase {
			rp.bodies.Erase(batch, page[i].segment)
		}
		rp.bodies.addRefs(batch, page[i].segment, -1)
	}
	done := batch.done
	rp.seq.End()
	return done.Wait()
}

// keysOf returns a delete edit for every storage key that belongs to the QID q. It returns nil if there are too many
// keys to delete one by one.
func (rp *Reaper) keysOf(q change.QID) ([]change.Edit, error) {
	edits := make([]change.Edit, 0, 16)
	drop := func(kind change.EditKind, p change.Place, s change.Seq) bool {
		edits = append(edits, change.Edit{Kind: kind, Ref: change.Ref{QID: q, Place: p, Seq: s}})
		return len(edits) < 4*maxPointDeletes
	}
	places := []change.Place{{}}
	err := rp.store.Lanes(q, change.Place{}, func(p change.Place, value []byte) bool {
		places = append(places, p)
		lane, _ := record.DecodeLane(value) // nothing reads the index entries that a damaged record leaves behind
		record.MoveHead(change.Ref{QID: q, Place: p}, lane.Head, record.Head{}, 0, func(e change.Edit) {
			edits = append(edits, e)
		})
		return drop(change.EditDropLane, p, 0)
	})
	if err != nil {
		return nil, err
	}
	for _, p := range places {
		err := rp.store.Messages(q, p, 0, change.MaxSeq, func(s change.Seq, _ []byte) bool {
			return drop(change.EditDropMessage, p, s)
		})
		if err != nil {
			return nil, err
		}
	}
	err = rp.store.Delayed(q, 0, 0, lanes.MaxDueTime, func(due uint64, s change.Seq, _ []byte) bool {
		return drop(change.EditDropMessage, change.Place{Kind: change.PlaceDelayed, N: due}, s)
	})
	if err != nil {
		return nil, err
	}
	err = rp.store.States(change.Ref{QID: q}, func(r change.Ref, _ change.MessageState) bool {
		return drop(change.EditDropState, r.Place, r.Seq)
	})
	if err != nil || len(edits) >= 4*maxPointDeletes {
		return nil, err
	}
	return edits, nil
}
