package cluster

import (
	"sync"
	"sync/atomic"
	"time"
)

// throttleBurst is how much idle time a throttled log can make up for. It covers the pause between two commits.
const throttleBurst = 50 * time.Millisecond

// appendMeter counts the bytes of changes that a member sends to the log, and can limit their rate.
type appendMeter struct {
	bytes atomic.Uint64

	mu  sync.Mutex
	due time.Time // when the bytes added so far have been transferred at the limited rate
}

// add counts n bytes. If perSecond is positive, it first waits until that rate allows them.
func (a *appendMeter) add(n, perSecond int) {
	if perSecond > 0 {
		a.mu.Lock()
		if earliest := time.Now().Add(-throttleBurst); a.due.Before(earliest) {
			a.due = earliest
		}
		a.due = a.due.Add(time.Duration(n) * time.Second / time.Duration(perSecond))
		wait := time.Until(a.due)
		a.mu.Unlock()
		time.Sleep(wait)
	}
	a.bytes.Add(uint64(n))
}

// AppendedBytes returns the total size of the changes that this member has sent to the log. It excludes heartbeats.
func (m *Member) AppendedBytes() uint64 { return m.appends.bytes.Load() }
