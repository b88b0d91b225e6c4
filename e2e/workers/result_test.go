//go:build unix

package workers

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
)

// maxAutoLoss is how many of its 1,000 jobs of 4 KiB an ack:auto worker may lose in one operation. ActiveMQ loses about
// as many, which are in the worker's own socket.
const maxAutoLoss = 40

// counts describes the effect of an operation on a worker.
type counts struct {
	lost        int // jobs that were neither handled nor dead-lettered
	dead        int // dead letters that the worker never saw
	lostReplies int // handled jobs whose reply did not arrive
	disconnects int
	reasons     string // for the disconnects
	stall       string // the response that the worker did not get within maxJobsWhileWaiting
}

// violations returns the ways in which the worker fared worse than it may.
func (c counts) violations(w *worker, op operation) []string {
	allowedLoss := 0
	if w.atMostOnce() && op.interrupts(w.endpoint) {
		allowedLoss = maxAutoLoss
	}
	allowedDisconnects := 0
	if slices.Contains(op.disconnects, w.endpoint.kind) {
		allowedDisconnects = 1 + op.repeats
	}
	var all []string
	if c.lost > allowedLoss {
		all = append(all, fmt.Sprintf("lost %d jobs, want at most %d", c.lost, allowedLoss))
	}
	if c.lostReplies > allowedLoss {
		all = append(all, fmt.Sprintf("lost %d replies, want at most %d", c.lostReplies, allowedLoss))
	}
	if c.dead > 0 {
		all = append(all, fmt.Sprintf("%d jobs were dead-lettered unseen", c.dead))
	}
	if c.disconnects > allowedDisconnects {
		all = append(all, fmt.Sprintf("disconnected %d times, want at most %d: %s", c.disconnects, allowedDisconnects, c.reasons))
	}
	if c.stall != "" {
		all = append(all, fmt.Sprintf("got more than %d jobs while it waited for %s", maxJobsWhileWaiting, c.stall))
	}
	return all
}

type result struct {
	operation string
	kind      string // of the node
	variant   variant
	counts    counts
}

// results is safe for concurrent use.
type results struct {
	mu  sync.Mutex
	all []result
}

func (r *results) add(one result) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.all = append(r.all, one)
}

// table returns a row for each operation and kind of node. A cell has the highest count of any worker in its column.
func (r *results) table() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	slices.SortStableFunc(r.all, func(a, b result) int {
		return cmp.Or(cmp.Compare(a.operation, b.operation), slices.Index(everyone, a.kind)-slices.Index(everyone, b.kind))
	})
	var text strings.Builder
	out := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(out, "\t\tLOST WITH ack:auto\t\tOTHER WORKERS\t\tALL WORKERS")
	fmt.Fprintln(out, "OPERATION\tNODE\tstomp.py\tstompjs\tLOST\tLOST REPLIES\tDEAD UNSEEN\tDISCONNECTS\tSTALLED")
	for rest := r.all; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].operation == rest[0].operation && rest[n].kind == rest[0].kind {
			n++
		}
		fmt.Fprintln(out, row(rest[:n]))
		rest = rest[n:]
	}
	_ = out.Flush() // a strings.Builder does not fail
	return text.String()
}

// row summarizes the results of one operation on one kind of node.
func row(group []result) string {
	auto := map[string][]string{} // by library
	var worst counts
	var stalled []string
	for _, r := range group {
		if r.variant.atMostOnce() {
			auto[r.variant.library] = append(auto[r.variant.library], fmt.Sprint(r.counts.lost))
		} else {
			worst.lost = max(worst.lost, r.counts.lost)
			worst.lostReplies = max(worst.lostReplies, r.counts.lostReplies)
		}
		worst.dead = max(worst.dead, r.counts.dead)
		worst.disconnects = max(worst.disconnects, r.counts.disconnects)
		if r.counts.stall != "" {
			stalled = append(stalled, r.variant.library)
		}
	}
	return fmt.Sprintf("%s\t%s\t%s\t%s\t%d\t%d\t%d\t%d\t%s", group[0].operation, group[0].kind,
		strings.Join(auto["stomp.py"], "/"), strings.Join(auto["stompjs"], "/"),
		worst.lost, worst.lostReplies, worst.dead, worst.disconnects, strings.Join(slices.Compact(stalled), ", "))
}
