package router

import "slices"

// maxHistory is the number of terms that a history remembers.
const maxHistory = 64

// A stamp names a point in the history of one shard's store. The shard makes a stamp durable before another shard
// learns of it, so a store that lacks a stamp has lost writes. See ADR 23.
type stamp struct {
	// Random, because a restored store may repeat any number that it counts.
	Term      uint64 `json:"term"`
	Count     uint64 `json:"count"`              // rises with each stamp of the store
	Confirmed uint64 `json:"confirmed,omitzero"` // rises each time an operator confirms a loss
	Time      int64  `json:"time"`               // Unix milliseconds; only used to describe a loss to operators
}

// point returns the term and count of the stamp, as they are stored in core.CatalogEntry.Copied.
func (s stamp) point() [2]uint64 { return [2]uint64{s.Term, s.Count} }

// history holds the last stamp of each recent term of a store, oldest first. It is replaced, never modified.
type history []stamp

func (h history) last() (s stamp) {
	if len(h) > 0 {
		s = h[len(h)-1]
	}
	return s
}

// with returns the history that follows from a new stamp.
func (h history) with(s stamp) history {
	if len(h) > 0 && h.last().Term == s.Term {
		h = h[:len(h)-1]
	}
	return append(slices.Clone(h[max(0, len(h)+1-maxHistory):]), s)
}

// includes reports whether the store has every write up to the point. Every history includes the zero point.
func (h history) includes(point [2]uint64) bool {
	predatesList := len(h) == maxHistory && point[1] < h[0].Count
	return h.lists(point) || predatesList
}

// lists is like includes, but returns false for a point whose term the history no longer remembers.
func (h history) lists(point [2]uint64) bool {
	term := point[0]
	count := point[1]
	return count == 0 || slices.ContainsFunc(h, func(s stamp) bool { return s.Term == term && s.Count >= count })
}

// succeeds reports whether the store has every write up to s, or an operator has confirmed their loss.
func (h history) succeeds(s stamp) bool {
	if confirmed := h.last().Confirmed; s.Confirmed != confirmed {
		return s.Confirmed < confirmed
	}
	return h.includes(s.point())
}
