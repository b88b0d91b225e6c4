package admin

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
)

// Bounds of what is told of many queues at once.
const (
	maxLargest      = 100 // queues that an overview shows one by one
	maxDeadLetters  = 100 // dead-letter queues in one answer
	maxDeadSources  = 10  // names of sources of each
	maxDeadMessages = 100 // messages of each that are looked at for the reasons
)

// Overview tells what all queues hold. States are counted of the largest queues alone:
// to count those of a queue loads it.
type Overview struct {
	Queues   int         `json:"queues"`
	Messages int64       `json:"messages"`
	Arrived  uint64      `json:"arrived"` // messages that came into these queues since they were created
	Largest  []QueueLoad `json:"largest"` // those with the most messages, among equals those that got the most
	Others   int64       `json:"others"`  // messages of the queues that are not among them
	// DeadLetters are the dead-letter queues that hold something, of the first hundred.
	DeadLetters []QueueLoad `json:"dead_letters"`
}

// QueueLoad is a queue with its counts alone.
type QueueLoad struct {
	Name  string `json:"name"`
	Stats Stats  `json:"stats"`
}

// DeadLetters are the queues that others name as their dead-letter queue.
type DeadLetters struct {
	Queues []DeadLetterQueue `json:"queues"`
	Next   string            `json:"next,omitempty"` // pass as after; empty: this was the last page
}

// DeadLetterQueue tells what is in a dead-letter queue, and why.
type DeadLetterQueue struct {
	Name        string       `json:"name"`
	Missing     bool         `json:"missing,omitzero"` // there is no such queue
	Stats       Stats        `json:"stats"`
	Sources     []string     `json:"sources"`               // up to ten of the queues that name it
	MoreSources bool         `json:"more_sources,omitzero"` // there are others
	Looked      int          `json:"looked"`                // messages that the reasons are of, the first ones; 0 if those before it were large
	Reasons     []DeadReason `json:"reasons"`               // the most frequent first
}

// DeadReason counts the dead letters of one source and one reason. Both are empty for
// messages that were sent to the queue itself.
type DeadReason struct {
	Source   string    `json:"source"`
	Reason   string    `json:"reason"`
	Messages int       `json:"messages"`
	Last     time.Time `json:"last,omitzero"` // when the last of them was dead-lettered
}

func (a *access) overview(r *http.Request) (int, any, error) {
	limit, err := number(r, "limit", 10, maxLargest)
	if err != nil {
		return 0, nil, err
	}
	largest, all, err := a.largest(r.Context(), limit)
	if err != nil {
		return 0, nil, err
	}
	out := Overview{Queues: all.queues, Messages: all.messages, Arrived: all.arrived, Others: all.messages}
	names := make([]string, len(largest))
	for i, b := range largest {
		names[i] = b.Name
		out.Others -= b.Messages
	}
	if out.Largest, err = a.loads(r.Context(), names); err != nil {
		return 0, nil, err
	}
	if names, err = a.client.DeadLetterQueues(r.Context(), "", maxDeadLetters); err != nil {
		return 0, nil, err
	}
	out.DeadLetters, err = a.loads(r.Context(), names)
	out.DeadLetters = slices.DeleteFunc(out.DeadLetters, func(q QueueLoad) bool { return q.Stats.Messages == 0 })
	return http.StatusOK, out, err
}

// loads counts the messages of the queues that there are of these.
func (a *access) loads(ctx context.Context, names []string) ([]QueueLoad, error) {
	out := make([]QueueLoad, 0, len(names))
	for _, name := range names {
		st, err := a.client.Stats(ctx, name)
		if errors.Is(err, core.ErrNoQueue) {
			continue
		}
		if err != nil {
			return nil, err
		}
		out = append(out, QueueLoad{Name: name, Stats: showStats(st)})
	}
	return out, nil
}

// sums are over all queues.
type sums struct {
	queues   int
	messages int64
	arrived  uint64
}

// largest returns the queues with the most messages, up to most of them, and the sums of
// all. No queue is loaded. After an error it returns what it has seen.
func (a *access) largest(ctx context.Context, most int) (kept []core.Backlog, all sums, err error) {
	bySize := func(x, y core.Backlog) int {
		return cmp.Or(cmp.Compare(y.Messages, x.Messages), cmp.Compare(y.Arrived, x.Arrived), strings.Compare(x.Name, y.Name))
	}
	for after := ""; ; {
		page, err := a.client.Backlogs(ctx, after, maxQueues)
		if err != nil {
			return kept, all, err
		}
		all.queues += len(page)
		for _, b := range page {
			all.messages += b.Messages
			all.arrived += b.Arrived
		}
		kept = append(kept, page...)
		slices.SortFunc(kept, bySize)
		kept = kept[:min(len(kept), max(0, most))]
		if len(page) < maxQueues {
			return kept, all, nil
		}
		after = page[len(page)-1].Name
	}
}

func (a *access) deadLetters(r *http.Request) (int, any, error) {
	limit, err := number(r, "limit", 10, maxDeadLetters)
	if err != nil {
		return 0, nil, err
	}
	names, err := a.client.DeadLetterQueues(r.Context(), r.URL.Query().Get("after"), limit)
	if err != nil {
		return 0, nil, err
	}
	list := DeadLetters{Queues: make([]DeadLetterQueue, len(names))}
	room := maxAnswerBytes // of the bodies that are read on the way to the reasons
	for i, name := range names {
		if list.Queues[i], err = a.deadLetterQueue(r.Context(), name, &room); err != nil {
			return 0, nil, err
		}
	}
	if len(names) == limit {
		list.Next = names[limit-1]
	}
	return http.StatusOK, list, nil
}

func (a *access) deadLetterQueue(ctx context.Context, name string, room *int) (DeadLetterQueue, error) {
	out := DeadLetterQueue{Name: name, Reasons: []DeadReason{}}
	sources, err := a.client.Sources(ctx, name, "", maxDeadSources+1)
	if err != nil {
		return out, err
	}
	out.MoreSources = len(sources) > maxDeadSources
	out.Sources = append([]string{}, sources[:min(len(sources), maxDeadSources)]...)
	st, err := a.client.Stats(ctx, name)
	var letters []core.Peeked
	if err == nil && st.Messages > 0 && *room > 0 {
		letters, _, err = a.client.Peek(ctx, name, core.PeekPos{}, maxDeadMessages)
	}
	if errors.Is(err, core.ErrNoQueue) {
		out.Missing = true
		return out, nil
	}
	out.Stats = showStats(st)
	out.Looked, out.Reasons = len(letters), reasonsOf(letters, room)
	return out, err
}

// reasonsOf counts dead letters by source and reason. It takes the size of their bodies
// from room.
func reasonsOf(letters []core.Peeked, room *int) []DeadReason {
	out := []DeadReason{}
	for i := range letters {
		*room -= len(letters[i].Body)
		d := &letters[i].DeadLetter
		reason := nameOf(d.Reason, namesOfReason())
		j := slices.IndexFunc(out, func(x DeadReason) bool { return x.Source == d.Source && x.Reason == reason })
		if j < 0 {
			j = len(out)
			out = append(out, DeadReason{Source: d.Source, Reason: reason})
		}
		out[j].Messages++
		if at := when(d.FirstAt); at.After(out[j].Last) {
			out[j].Last = at
		}
	}
	slices.SortStableFunc(out, func(x, y DeadReason) int { return cmp.Compare(y.Messages, x.Messages) })
	return out
}
