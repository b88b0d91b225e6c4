package inspect

import (
	"cmp"
	"maps"
	"slices"

	"github.com/leasemq/broker/core/message"
)

// ReasonNames returns the names of the values of [message.DeadLetterReason], indexed by value.
func ReasonNames() []string { return []string{"", "max_receives", "expired", "rejected"} }

// maxFailureGroups limits the groups of one step of a search, because every message may have its own explanation.
const maxFailureGroups = 1000

// FailureKey identifies a group of dead letters. It is zero for messages that were never dead-lettered.
type FailureKey struct {
	Source      string
	Reason      message.DeadLetterReason
	Explanation string // the consumer's, if it gave one
}

// FailureGroup counts the messages with one FailureKey.
type FailureGroup struct {
	FailureKey
	Messages int
	LastAt   int64 // the latest DeadLetter.FirstAt
}

// Failures counts messages by source queue and failure cause.
type Failures map[FailureKey]FailureGroup

// AddMessage counts one message.
func (f Failures) AddMessage(s *message.Stored) {
	key := FailureKey{Source: s.DeadLetter.Source, Reason: s.DeadLetter.Reason}
	if key.Reason != message.DeadLetterNone {
		key.Explanation = string(s.FailureCause())
	}
	f.Add(FailureGroup{key, 1, s.DeadLetter.FirstAt})
}

// Full reports whether a step of a search must end because it has found too many groups.
func (f Failures) Full() bool { return len(f) >= maxFailureGroups }

// Add counts the messages of a group.
func (f Failures) Add(g FailureGroup) {
	sum := f[g.FailureKey]
	f[g.FailureKey] = FailureGroup{g.FailureKey, sum.Messages + g.Messages, max(sum.LastAt, g.LastAt)}
}

// Sorted returns the groups, largest first.
func (f Failures) Sorted() []FailureGroup {
	return slices.SortedFunc(maps.Values(f), func(x, y FailureGroup) int {
		return cmp.Or(
			y.Messages-x.Messages,
			cmp.Compare(x.Source, y.Source),
			cmp.Compare(x.Reason, y.Reason),
			cmp.Compare(x.Explanation, y.Explanation),
		)
	})
}
