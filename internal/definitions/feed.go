package definitions

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
)

// maxFeedWrites is how many writes a follower can miss before it needs a complete copy.
const maxFeedWrites = 1024

// feed holds the writer's recent writes, and how far each follower has come.
type feed struct {
	mu        sync.Mutex
	writes    []write // never empty; the records of the first are not needed
	followers map[string]progress
	contacts  map[int]uint64 // by shard; see response.PrimaryContact
	changed   chan struct{}  // closed and replaced at every change
}

type write struct {
	number  uint64
	digest  uint64 // of all records afterward
	records []*record
}

type progress struct {
	shard           int
	applied, stored uint64 // numbers of writes
}

// reset starts a term.
func (f *feed) reset(digest uint64) {
	f.edit(func() {
		first := write{number: 1, digest: digest}
		if len(f.writes) > 0 {
			first.number += f.writes[len(f.writes)-1].number
		}
		f.writes = []write{first}
		f.followers = map[string]progress{}
		f.contacts = map[int]uint64{}
	})
}

func (f *feed) edit(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
	if f.changed != nil {
		close(f.changed)
	}
	f.changed = make(chan struct{})
}

// wake makes await check its condition again.
func (f *feed) wake() { f.edit(func() {}) }

func (f *feed) append(records []*record, digest uint64) {
	f.edit(func() {
		next := write{f.writes[len(f.writes)-1].number + 1, digest, records}
		f.writes = append(f.writes[max(0, len(f.writes)-maxFeedWrites):], next)
	})
}

func (f *feed) last() write {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.writes[len(f.writes)-1]
}

func (f *feed) indexLocked(digest uint64) int {
	return slices.IndexFunc(f.writes, func(w write) bool { return w.digest == digest })
}

// since returns, in order, the records that a copy lacks. It returns false if it does not know that copy.
func (f *feed) since(digest uint64) (records []*record, known bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	i := f.indexLocked(digest)
	if i < 0 {
		return nil, false
	}
	for _, w := range f.writes[i+1:] {
		records = append(records, w.records...)
	}
	return records, true
}

// confirm records a follower's progress.
func (f *feed) confirm(from copyState) {
	f.edit(func() {
		i := f.indexLocked(from.Digest)
		if i < 0 {
			return
		}
		p := f.followers[from.Node]
		p.shard = from.Shard
		p.applied = max(p.applied, f.writes[i].number)
		if from.Stored {
			p.stored = max(p.stored, f.writes[i].number)
			if from.Origin != "" {
				f.contacts[from.Shard] = rand.Uint64()
			}
		}
		f.followers[from.Node] = p
	})
}

// contact returns the response.PrimaryContact for the nodes of a shard.
func (f *feed) contact(shard int) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.contacts[shard]
}

// has reports whether a node has applied a write, or whether a shard has stored it.
func (f *feed) has(p Peer, number uint64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p.Node != "" {
		return f.followers[p.Node].applied >= number
	}
	for _, follower := range f.followers {
		if follower.shard == p.Shard && follower.stored >= number {
			return true
		}
	}
	return false
}

// await waits until the condition holds or ctx is canceled.
func (f *feed) await(ctx context.Context, condition func() bool) {
	for ctx.Err() == nil {
		f.mu.Lock()
		changed := f.changed
		f.mu.Unlock()
		if condition() {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
