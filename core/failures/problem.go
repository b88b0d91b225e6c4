// Package failures remembers what the broker keeps failing at, so that "broker status", the console and the metrics can
// list it as a problem.
//
// Whoever fails calls [Tracker.Fail], and supplies a function that tells whether the cause is still there. A failure
// becomes a problem once it has lasted for [MinAge]. Work that succeeds takes no lock unless something else is failing.
package failures

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/internal/printable"
)

// MinAge is how long a failure must last to be a problem. It outlasts the restart of a typical worker or remote broker.
const MinAge = time.Minute

// Kind is the type of work that fails. It is the value of a metric's label.
type Kind string

// The values of Kind.
const (
	Publish       Kind = "publish"  // refused for a share of the store, of memory or of a queue
	Schedule      Kind = "schedule" // also delayed topic messages
	Copy          Kind = "copy"     // by a forwarding rule or for a subscription
	DeadLetter    Kind = "dead_letter"
	Webhook       Kind = "webhook"
	Trigger       Kind = "trigger"
	Bridge        Kind = "bridge"
	Configuration Kind = "configuration"
	Plugin        Kind = "plugin"
)

// Problem describes a failure to an operator. No field may hold a secret or the content of a message.
//
// Subject, Cause and Remedy are also the labels of a metric, which may be public. They must stay the same while the failure
// lasts, and must not name an address or a file.
type Problem struct {
	Kind    Kind
	Subject string // as in `schedule "nightly"`
	Cause   string // continues the subject, as in "cannot run, because its queue is full"
	Detail  string // optional; the latest error
	Remedy  string
	// Count is 0 for a single problem. Otherwise it is the number of problems that this one stands for; see Summarize.
	Count int
}

// String returns the problem as one line.
func (p Problem) String() string {
	return printable.Escape(p.Statement()+"; "+p.Remedy, "")
}

// Statement is like String without the remedy.
func (p Problem) Statement() string {
	text := p.Subject + " " + p.Cause
	if p.Detail != "" {
		text += ": " + p.Detail
	}
	return printable.Escape(text, "")
}

// maxListed limits the problems of one kind in a summary.
const maxListed = 10

// Summarize returns up to maxListed problems of each kind, and for each kind one that counts the others. The kinds take
// turns, so that the first lines are not all about a thousand webhooks.
func Summarize(all []Problem) (summary []Problem) {
	byKind := map[Kind][]Problem{}
	for _, p := range all {
		byKind[p.Kind] = append(byKind[p.Kind], p)
	}
	var lists [][]Problem
	for kind, list := range byKind {
		slices.SortFunc(list, func(a, b Problem) int {
			return cmp.Or(cmp.Compare(a.Subject, b.Subject), cmp.Compare(a.Cause, b.Cause), cmp.Compare(a.Detail, b.Detail))
		})
		if omitted := len(list) - maxListed; omitted > 0 {
			list = append(list[:maxListed], Problem{
				Kind: kind, Count: omitted,
				Subject: fmt.Sprintf("other problems of the kind %q", kind),
				Cause:   "are not listed",
				Detail:  fmt.Sprint("at least ", omitted),
				Remedy:  "fix the listed ones to see them",
			})
		}
		lists = append(lists, list)
	}
	slices.SortFunc(lists, func(a, b []Problem) int { return cmp.Compare(a[0].Kind, b[0].Kind) })
	for rank := range maxListed + 1 {
		for _, list := range lists {
			if rank < len(list) {
				summary = append(summary, list[rank])
			}
		}
	}
	return summary
}
