package record

import (
	"cmp"
	"slices"

	"github.com/leasemq/broker/core/message"
)

// maxGaps keeps the record of a history small.
const maxGaps = 16

// Coverage records which entries a history lacks. An earlier release ignores it, and drops it if it stores the queue's record.
type Coverage struct {
	Gaps []message.Gap `json:"gaps,omitzero"` // ordered by From; never modified
	// Open is a gap that has not ended, unless its Reason is empty. LeftAtOpen is the source's QueueState.Left at its start.
	Open       message.Gap `json:"open,omitzero"`
	LeftAtOpen uint64      `json:"left_at_open,omitzero"`
	// Removed counts the removed entries that Gaps accounts for. If it differs from the history's QueueState.Left, an
	// earlier release or a salvage has removed others.
	Removed uint64 `json:"removed,omitzero"`
}

// Left returns how many messages have ever left the queue, in any way.
func (s *QueueState) Left() uint64 { return s.Ordinal - uint64(s.Messages) }

// Add records a gap. It absorbs the gaps that it contains, and those with the same reason that it touches.
func (c *Coverage) Add(gap message.Gap) {
	var gaps []message.Gap
	for _, other := range c.Gaps {
		contained := gap.From <= other.From && other.Until <= gap.Until
		touches := other.From <= gap.Until && gap.From <= other.Until
		switch {
		case touches && other.Reason == gap.Reason:
			gap = joinGaps(gap, other)
		case !contained:
			gaps = append(gaps, other)
		}
	}
	gaps = append(gaps, gap)
	slices.SortFunc(gaps, func(a, b message.Gap) int { return cmp.Compare(a.From, b.From) })
	if len(gaps) > maxGaps {
		gaps = joinClosest(gaps)
	}
	c.Gaps = gaps
}

// joinClosest joins the two neighbors with the least time between them.
func joinClosest(gaps []message.Gap) []message.Gap {
	distance := func(i int) int64 { return gaps[i+1].From - gaps[i].Until }
	closest := 0
	for i := range len(gaps) - 1 {
		if distance(i) < distance(closest) {
			closest = i
		}
	}
	return slices.Replace(gaps, closest, closest+2, joinGaps(gaps[closest], gaps[closest+1]))
}

func joinGaps(a, b message.Gap) message.Gap {
	if a.Reason != b.Reason {
		a.Reason = message.GapSeveral
	}
	return message.Gap{From: min(a.From, b.From), Until: max(a.Until, b.Until), Reason: a.Reason}
}
