package tap

import (
	"cmp"
	"slices"
	"strings"

	"github.com/leasemq/broker/internal/printable"
)

const (
	maxOutcomes     = 100 // in one Routing
	maxSelectorText = 400 // bytes
	outcomeOverhead = 128 // memory of an Outcome in addition to its texts
)

// Result says what a publish has done for one subscription.
type Result string

// The values of Result.
const (
	Copied      Result = "copied"
	NotSelected Result = "not_selected"
	Discarded   Result = "discarded"
	Pending     Result = "pending" // the message is stored for the subscription, which may still reject it
)

// Outcome is the result of one message for one subscription whose topic filter matches.
type Outcome struct {
	Result    Result
	Queue     string
	Client    string // ID or address of the subscriber, if the queue belongs to its connection
	Filter    string // the topic filter
	MessageID string // of the copy
	// Reason depends on Result:
	//   - Copied: "dead_letter" if Queue is the subscription's dead-letter queue, and otherwise empty
	//   - NotSelected: "selector", "filter_policy", "no_local" or "qos_0_while_offline"
	//   - Discarded: a discard reason, or "duplicate"
	//   - Pending: "deferred" or "broadcast"
	Reason   string
	Selector string // the selector or filter policy, with NotSelected
}

// rank orders the outcomes by how likely they are to explain a missing message.
func (o *Outcome) rank() int {
	switch o.Result {
	case Copied:
		return 2
	case Pending:
		return 1
	}
	return 0
}

// Routing says where one message has gone. Call Add for each outcome, and then Finish.
type Routing struct {
	Reached  int       // number of outcomes that are Copied or Pending, including omitted ones
	Outcomes []Outcome // at most 100; copies come last, and are omitted first
	Omitted  int

	listed [3]int // by rank
}

// Add counts an outcome, and reports whether it has also listed it. It does so only if mayList is set.
func (r *Routing) Add(o Outcome, mayList bool) bool {
	if o.rank() > 0 {
		r.Reached++
	}
	if !mayList || r.listed[o.rank()] == maxOutcomes {
		r.Omitted++
		return false
	}
	r.listed[o.rank()]++
	r.Outcomes = append(r.Outcomes, o)
	return true
}

// DiscardCopies turns the outcomes that are Copied or Pending into discards with the given reason.
func (r *Routing) DiscardCopies(reason string) {
	r.Reached = 0
	for i, o := range r.Outcomes {
		if o.rank() > 0 {
			r.Outcomes[i] = Outcome{Result: Discarded, Queue: o.Queue, Client: o.Client, Filter: o.Filter, Reason: reason}
		}
	}
}

// Finish sorts the outcomes, and applies the limits on their number and size.
func (r *Routing) Finish() {
	slices.SortStableFunc(r.Outcomes, func(a, b Outcome) int {
		return cmp.Or(cmp.Compare(a.rank(), b.rank()), cmp.Compare(a.Queue, b.Queue))
	})
	if excess := len(r.Outcomes) - maxOutcomes; excess > 0 {
		r.Omitted += excess
		r.Outcomes = slices.Clone(r.Outcomes[:maxOutcomes])
	}
	for i := range r.Outcomes {
		r.Outcomes[i].Selector = Clip(r.Outcomes[i].Selector)
	}
}

// Clip shortens a selector or filter policy to at most 400 bytes.
func Clip(selector string) string {
	return strings.Clone(printable.Truncate(selector, maxSelectorText, "?"))
}

func (r *Routing) memoryBytes() (n int) {
	for _, o := range r.Outcomes {
		n += outcomeOverhead + len(o.Queue) + len(o.Client) + len(o.Filter) + len(o.MessageID) + len(o.Selector)
	}
	return n
}
