package budget

import "sync"

// minSharedBytes is the minimum size of a buffer that is tracked as shared. A smaller buffer is counted once per
// account, because tracking its holders would cost too much CPU time.
const minSharedBytes = 8 << 10

// sharedBuffers counts the references to large buffers, for the pool and for each user.
type sharedBuffers struct {
	mu   sync.Mutex
	refs map[sharedKey]references
}

type sharedKey struct {
	// last is the address of the buffer's last byte. A body is the end of its message's record, so the two have one key.
	last *byte
	user *user // nil for the whole pool
}

// references describes the holders of one buffer.
type references struct {
	size   int64
	all    int32
	byKind [kinds]int32
}

// sizeIf returns the buffer's size if the condition holds, and otherwise 0.
func (r references) sizeIf(condition bool) int64 {
	if condition {
		return r.size
	}
	return 0
}

func (r references) bytes() int64            { return r.sizeIf(r.all > 0) }
func (r references) bytesOf(kind Kind) int64 { return r.sizeIf(r.byKind[kind] > 0) }

// queuedBytes returns the memory that would be freed if all backlogs gave way.
func (r references) queuedBytes() int64 { return r.sizeIf(r.all > 0 && r.all == r.byKind[Queued]) }

// addLocked adds n references to b.
func (s *sharedBuffers) addLocked(u *user, kind Kind, b []byte, n int32) (before, after references) {
	key := sharedKey{&b[len(b)-1], u}
	before = s.refs[key]
	after = before
	if before.all == 0 {
		after.size = int64(len(b))
	}
	after.all += n
	after.byKind[kind] += n
	if after.all == 0 {
		delete(s.refs, key)
	} else {
		s.refs[key] = after
	}
	return before, after
}

// Hold is like Charge for the size of buffer b, plus overhead bytes. Other accounts may hold the same buffer, as when a
// message has many subscribers. A large buffer counts only once for the pool, and once for each user.
//
// Every call to Hold needs a matching call to Release, even if the account has been closed in between.
func (a *Account) Hold(kind Kind, b []byte, overhead int) { a.addReferences(kind, b, overhead, 1) }

// Release undoes Hold.
func (a *Account) Release(kind Kind, b []byte, overhead int) { a.addReferences(kind, b, overhead, -1) }

// addReferences implements Hold (n = 1) and Release (n = -1). A large buffer changes a user's or the pool's usage only
// with its first and last reference there.
func (a *Account) addReferences(kind Kind, b []byte, overhead int, n int32) {
	// An oversized buffer must be part of the account's own usage, to which its overdraft applies.
	if a == nil || len(b) < minSharedBytes || a.Oversized(len(b)) {
		a.Charge(kind, int(n)*(len(b)+overhead))
		return
	}
	a.Charge(kind, int(n)*overhead)

	p := a.pool
	p.shared.mu.Lock()
	defer p.shared.mu.Unlock()
	if a.sharedBytes() == 0 {
		a.sharedUser = a.user.Load() // Release must credit the same user, even after SetUser or Close
	}
	a.shared[kind].Add(int64(n) * int64(len(b)))
	if u := a.sharedUser; u != nil {
		before, after := p.shared.addLocked(u, kind, b, n)
		if change := after.bytesOf(kind) - before.bytesOf(kind); change != 0 {
			p.classify(u, kind, change)
			u.used.Add(after.bytes() - before.bytes())
			u.shared.Add(after.bytes() - before.bytes())
		}
	}
	before, after := p.shared.addLocked(nil, kind, b, n)
	p.queued.Add(after.queuedBytes() - before.queuedBytes())
	p.add(after.bytes() - before.bytes())
}

// sharedBytes returns the total size of the account's references to shared buffers.
func (a *Account) sharedBytes() (total int64) {
	for kind := range kinds {
		total += a.shared[kind].Load()
	}
	return total
}

// sharingFactorLocked returns how many references the user's accounts have to an average byte of their shared buffers.
// The caller holds Pool.mu.
func (u *user) sharingFactorLocked() float64 {
	total := int64(0)
	for a := range u.accounts {
		total += a.sharedBytes()
	}
	return max(1, float64(total)/float64(max(1, u.shared.Load())))
}
