package budget

import (
	"iter"
	"math"
	"slices"

	"github.com/leasemq/broker/internal/fairshare"
)

const (
	maxTrackedUsers = 32 // bounds the estimate, which is stored with every publish
	usageSegments   = 8
)

// PublisherUsage estimates each user's part of a queue, in messages or in bytes. The zero value is empty. It is not
// safe for concurrent use.
//
// Stored messages name no user, so all parts shrink in proportion when messages leave, unless [PublisherUsage.Age] is
// used. Only the largest parts are kept, with the Space-Saving algorithm: a new user replaces the one with the lowest
// weight, and inherits that weight.
type PublisherUsage struct {
	total    int64
	segments segments // add up to total
	parts    []userPart
}

type userPart struct {
	user     string
	segments segments
	weight   float64
}

// segments holds a number of messages or bytes, split into buckets by when they arrived. The newest bucket comes first.
type segments [usageSegments]float64

func (s *segments) sum() int64 {
	var sum float64
	for _, size := range s {
		sum += size
	}
	return int64(math.Round(sum))
}

// shift starts a new segment, and merges the two oldest.
func (s *segments) shift() {
	s[len(s)-2] += s[len(s)-1]
	copy(s[1:], s[:])
	s[0] = 0
}

// Age makes the estimate follow a queue whose oldest messages leave first. Call it before each Add.
//
// It starts a new segment once the newest holds more than a fifth of the queue.
func (u *PublisherUsage) Age() {
	if u.segments[0] <= float64(u.total)/5 {
		return
	}
	u.segments.shift()
	for i := range u.parts {
		u.parts[i].segments.shift()
	}
}

// Resize records the queue's current size. Growth belongs to no user.
func (u *PublisherUsage) Resize(total int64) {
	if total < u.total {
		left := float64(total) / float64(u.total)
		for i := range u.parts {
			u.parts[i].weight *= left
		}
		u.removeOldest(float64(u.total - total))
	} else {
		u.segments[0] += float64(total - u.total)
	}
	u.total = total
}

// removeOldest takes n from the oldest segments. Within a segment, the parts shrink in proportion.
func (u *PublisherUsage) removeOldest(n float64) {
	for age, size := range slices.Backward(u.segments[:]) {
		removed := min(n, size)
		if removed == 0 {
			continue
		}
		n -= removed
		u.segments[age] -= removed
		for i := range u.parts {
			u.parts[i].segments[age] *= u.segments[age] / size
		}
	}
}

// Add records that the user has added n to the queue.
func (u *PublisherUsage) Add(user string, n int64) {
	p := u.track(user)
	p.segments[0] += float64(n)
	p.weight += float64(n)
	u.segments[0] += float64(n)
	u.total += n
}

// track returns the user's part. If the list is full, the user takes over the lightest part, and keeps only its weight.
func (u *PublisherUsage) track(user string) *userPart {
	var lightest *userPart
	for i := range u.parts {
		p := &u.parts[i]
		if p.user == user {
			return p
		}
		if lightest == nil || p.weight < lightest.weight {
			lightest = p
		}
	}
	if len(u.parts) < maxTrackedUsers {
		u.parts = append(u.parts, userPart{user: user})
		return &u.parts[len(u.parts)-1]
	}
	lightest.user = user
	lightest.segments = segments{}
	return lightest
}

// Of returns the user's part.
func (u *PublisherUsage) Of(user string) int64 {
	for _, p := range u.parts {
		if p.user == user {
			return p.segments.sum()
		}
	}
	return 0
}

// Parts returns the users and their parts, unless those round to 0.
func (u *PublisherUsage) Parts() iter.Seq2[string, int64] {
	return func(yield func(string, int64) bool) {
		for _, p := range u.parts {
			if size := p.segments.sum(); size > 0 && !yield(p.user, size) {
				return
			}
		}
	}
}

// Total returns the size of the queue.
func (u *PublisherUsage) Total() int64 { return u.total }

// OfOthers returns the size of the queue without the user's part.
func (u *PublisherUsage) OfOthers(user string) int64 { return u.total - u.Of(user) }

// Largest returns the largest part and its user. The size is 0 if no part is known.
func (u *PublisherUsage) Largest() (user string, size int64) {
	for name, part := range u.Parts() {
		if part > size {
			user = name
			size = part
		}
	}
	return user, size
}

// Exceeds reports whether n more would give the user over three quarters of what the others leave of the limit. A limit of
// 0 means none.
func (u *PublisherUsage) Exceeds(user string, n, limit int64) bool {
	return limit > 0 && u.Of(user)+n > fairshare.OfRemainder(limit-u.total-n)
}
