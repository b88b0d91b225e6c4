package budget

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/internal/fairshare"
)

// Space keeps one payer from filling the store. It is safe for concurrent use.
//
// A payer's messages may take three quarters of the space that the others leave free. Their size is counted before
// compression, so it can far exceed the space that they really take. The limit therefore applies only
// while the store is more than half full.
type Space struct {
	// Measure returns the bytes that the store uses, and how many more it can take. It must be cheap. If it is nil,
	// there is no limit.
	Measure func() (used, free int64)

	users     sync.Map     // maps a user's name to a *SpaceUsage
	overdrawn atomic.Int64 // the bytes that Overdraw has granted while the store was nearly full
}

// SpaceUsage is the size of the messages in one user's queues, in bytes.
type SpaceUsage struct {
	Total  atomic.Int64 // counts every copy
	Shared atomic.Int64 // the part of Total that is in shared bodies
}

// Bytes returns the space to charge. The user's shared bodies count at most as much as all of those in the store, however many
// queues refer to them.
func (u *SpaceUsage) Bytes(allSharedBodies int64) int64 {
	return u.Total.Load() - max(u.Shared.Load()-allSharedBodies, 0)
}

// Of returns the total size of the messages in the user's queues. The caller keeps it up to date.
func (s *Space) Of(user string) *SpaceUsage {
	total, ok := s.users.Load(user)
	if !ok {
		total, _ = s.users.LoadOrStore(user, new(SpaceUsage))
	}
	return total.(*SpaceUsage)
}

// Scarce reports whether the store is more than half full, so that the shares apply.
func (s *Space) Scarce() bool {
	if s.Measure == nil {
		return false
	}
	used, free := s.Measure()
	return used > free
}

// NearlyFull reports whether less than an eighth of the store is free. That is half of what one used share leaves.
func (s *Space) NearlyFull() bool {
	if s.Measure == nil {
		return false
	}
	used, free := s.Measure()
	return free < (used+free)/8
}

// Overdraw reports whether a message that cannot be refused to anyone may exceed a used share. In a nearly full store,
// such messages may take half of the rest, so that only a flood of them is turned away, and cannot fill the store.
func (s *Space) Overdraw(bytes int64) bool {
	if !s.NearlyFull() {
		s.overdrawn.Store(0)
		return true
	}
	if _, free := s.Measure(); s.overdrawn.Load()+bytes > free {
		return false
	}
	s.overdrawn.Add(bytes)
	return true
}

// ErrSpaceShare means that a payer or subscription has used its share of the store. It wraps quota.ErrQuota.
var ErrSpaceShare = fmt.Errorf("%w", quota.ErrQuota)

// Check returns an error that wraps ErrSpaceShare if p may not hold messages of the given total size.
func (s *Space) Check(p Payer, bytes int64) error {
	if s.Measure == nil {
		return nil
	}
	if used, free := s.Measure(); used <= free || bytes <= fairshare.OfRemainder(free) || bytes <= minShare {
		return nil
	}
	return fmt.Errorf("%w: the messages of %v have used their share of the disk or of storage.max_size",
		ErrSpaceShare, p)
}
