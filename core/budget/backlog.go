package budget

import (
	"iter"
	"math"
	"slices"

	"github.com/leasemq/broker/internal/fairshare"
)

const (
	maxBacklogUsers = 32
	backlogSegments = 8
)

// Backlog estimates each user's part of a queue, in messages or in bytes. The zero value is empty. It is not safe for
// concurrent use.
//
// Stored messages name no user, so all parts shrink in proportion when messages leave, unless [Backlog.Age] is used. Only
// the largest parts are kept, with the Space-Saving algorithm: a new user replaces the one with the lowest weight, and
// inherits that weight.
type Backlog struct {
	total    int64
	segments segments // add up to total
	parts    []backlogPart
}

type backlogPart struct {
	user     string
	segments segments
	weight   float64
}

// segments holds a number of messages or bytes, split into buckets by when they arrived. The newest bucket comes first.
type segments [backlogSegments]float64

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
func (b *Backlog) Age() {
	if b.segments[0] <= float64(b.total)/5 {
		return
	}
	b.segments.shift()
	for i := range b.parts {
		b.parts[i].segments.shift()
	}
}

// Resize records the queue's current size. Growth belongs to no user.
func (b *Backlog) Resize(total int64) {
	if total < b.total {
		left := float64(total) / float64(b.total)
		for i := range b.parts {
			b.parts[i].weight *= left
		}
		b.removeOldest(float64(b.total - total))
	} else {
		b.segments[0] += float64(total - b.total)
	}
	b.total = total
}

// removeOldest takes n from the oldest segments. Within a segment, the parts shrink in proportion.
func (b *Backlog) removeOldest(n float64) {
	for age, size := range slices.Backward(b.segments[:]) {
		removed := min(n, size)
		if removed == 0 {
			continue
		}
		n -= removed
		b.segments[age] -= removed
		for i := range b.parts {
			b.parts[i].segments[age] *= b.segments[age] / size
		}
	}
}

// Add records that the user has added n to the queue.
func (b *Backlog) Add(user string, n int64) {
	p := b.track(user)
	p.segments[0] += float64(n)
	p.weight += float64(n)
	b.segments[0] += float64(n)
	b.total += n
}

func (b *Backlog) track(user string) *backlogPart {
	var lightest *backlogPart
	for i := range b.parts {
		p := &b.parts[i]
		if p.user == user {
			return p
		}
		if lightest == nil || p.weight < lightest.weight {
			lightest = p
		}
	}
	if len(b.parts) < maxBacklogUsers {
		b.parts = append(b.parts, backlogPart{user: user})
		return &b.parts[len(b.parts)-1]
	}
	lightest.user, lightest.segments = user, segments{}
	return lightest
}

// Of returns the user's part.
func (b *Backlog) Of(user string) int64 {
	for _, p := range b.parts {
		if p.user == user {
			return p.segments.sum()
		}
	}
	return 0
}

// Parts returns the users and their parts, unless those round to 0.
func (b *Backlog) Parts() iter.Seq2[string, int64] {
	return func(yield func(string, int64) bool) {
		for _, p := range b.parts {
			if size := p.segments.sum(); size > 0 && !yield(p.user, size) {
				return
			}
		}
	}
}

// Total returns the size of the queue.
func (b *Backlog) Total() int64 { return b.total }

// OfOthers returns the size of the queue without the user's part.
func (b *Backlog) OfOthers(user string) int64 { return b.total - b.Of(user) }

// Largest returns the largest part and its user. The size is 0 if no part is known.
func (b *Backlog) Largest() (user string, size int64) {
	for name, part := range b.Parts() {
		if part > size {
			user, size = name, part
		}
	}
	return user, size
}

// Exceeds reports whether n more would give the user over three quarters of what the others leave of the limit. A limit of
// 0 means none.
func (b *Backlog) Exceeds(user string, n, limit int64) bool {
	return limit > 0 && b.Of(user)+n > fairshare.OfRemainder(limit-b.total-n)
}
