package admin

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/leasemq/broker/core"
)

// Limits for responses that summarize many queues.
const (
	maxLargest      = 100 // queues listed in an overview
	maxDeadLetters  = 100 // dead-letter queues per response
	maxDeadSources  = 10  // source queues listed for each dead-letter queue
	maxDeadMessages = 100 // messages read from each dead-letter queue to summarize the reasons
)

// Overview summarizes all queues.
//
// The totals do not distinguish ready, in-flight and delayed messages, because getting those counts requires loading a
// queue into memory. Only the queues listed in Largest and DeadLetters have the separate counts.
type Overview struct {
	Queues   int         `json:"queues"`
	Messages int64       `json:"messages"`
	Arrived  uint64      `json:"arrived"` // messages enqueued since the queues were created
	Largest  []QueueLoad `json:"largest"` // the queues with the most messages; ties are ordered by total messages enqueued
	Others   int64       `json:"others"`  // messages in queues not listed in Largest
	// DeadLetters lists the dead-letter queues that hold messages. At most 100 dead-letter queues are examined.
	DeadLetters []QueueLoad `json:"dead_letters"`
}

// QueueLoad is a queue's name and statistics.
type QueueLoad struct {
	Name  string `json:"name"`
	Stats Stats  `json:"stats"`
}

// DeadLetters is a page of dead-letter queues.
type DeadLetters struct {
	Queues []DeadLetterQueue `json:"queues"`
	Next   string            `json:"next,omitempty"` // "after" parameter for the next page; empty on the last page
}

// DeadLetterQueue summarizes the contents of a dead-letter queue.
type DeadLetterQueue struct {
	Name        string   `json:"name"`
	Missing     bool     `json:"missing,omitzero"` // configured as a dead-letter queue, but does not exist
	Stats       Stats    `json:"stats"`
	Sources     []string `json:"sources"`               // up to ten queues that use this dead-letter queue
	MoreSources bool     `json:"more_sources,omitzero"` // Sources is truncated
	// Sampled is how many of the queue's messages were read to compute Reasons. One API request reads at most about 16
	// MiB of message bodies across all dead-letter queues. Once that limit is reached, Sampled is 0 for the remaining
	// queues.
	Sampled int          `json:"looked"`
	Reasons []DeadReason `json:"reasons"` // the most frequent first
}

// DeadReason counts the sampled messages that share a source queue and a dead-letter reason. Source and
// Reason are empty for messages that were sent directly to the dead-letter queue.
type DeadReason struct {
	Source   string    `json:"source"`
	Reason   string    `json:"reason"`
	Messages int       `json:"messages"`
	Last     time.Time `json:"last,omitzero"` // when the latest of these messages was dead-lettered
}

func (a *backend) overview(r *http.Request) (int, any, error) {
	limit, err := queryInt(r, "limit", 10, maxLargest)
	if err != nil {
		return 0, nil, err
	}
	largest, all, err := topQueues(r.Context(), a.engine, limit, func(q core.Activity) ranked {
		return ranked{Activity: q, score: float64(q.Messages), tiebreak: q.Arrived}
	})
	if err != nil {
		return 0, nil, err
	}
	out := Overview{Queues: all.Queues, Messages: all.Messages, Arrived: all.Arrived, Others: all.Messages}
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

// loads returns the statistics of the named queues, skipping those that do not exist.
func (a *backend) loads(ctx context.Context, names []string) ([]QueueLoad, error) {
	out := make([]QueueLoad, 0, len(names))
	for _, name := range names {
		st, err := a.stats(ctx, name)
		if errors.Is(err, core.ErrNoQueue) {
			continue
		}
		if err != nil {
			return nil, err
		}
		out = append(out, QueueLoad{Name: name, Stats: st})
	}
	return out, nil
}

func (a *backend) deadLetters(r *http.Request) (int, any, error) {
	limit, err := queryInt(r, "limit", 10, maxDeadLetters)
	if err != nil {
		return 0, nil, err
	}
	names, err := a.client.DeadLetterQueues(r.Context(), r.URL.Query().Get("after"), limit)
	if err != nil {
		return 0, nil, err
	}
	list := DeadLetters{Queues: make([]DeadLetterQueue, len(names))}
	budget := maxResponseBytes // bytes of message bodies that this request may still read
	for i, name := range names {
		if list.Queues[i], err = a.deadLetterQueue(r.Context(), name, &budget); err != nil {
			return 0, nil, err
		}
	}
	if len(names) == limit {
		list.Next = names[limit-1]
	}
	return http.StatusOK, list, nil
}

func (a *backend) deadLetterQueue(ctx context.Context, name string, budget *int) (DeadLetterQueue, error) {
	out := DeadLetterQueue{Name: name, Reasons: []DeadReason{}}
	sources, err := a.client.Sources(ctx, name, "", maxDeadSources+1)
	if err != nil {
		return out, err
	}
	out.MoreSources = len(sources) > maxDeadSources
	out.Sources = append([]string{}, sources[:min(len(sources), maxDeadSources)]...)
	st, err := a.stats(ctx, name)
	var letters []core.Peeked
	if err == nil && st.Messages > 0 && *budget > 0 {
		letters, _, err = a.client.Peek(ctx, name, core.PeekPos{}, maxDeadMessages)
	}
	if errors.Is(err, core.ErrNoQueue) {
		out.Missing = true
		return out, nil
	}
	out.Stats = st
	out.Sampled, out.Reasons = len(letters), countReasons(letters, budget)
	return out, err
}

// countReasons counts dead-lettered messages by source queue and reason. It subtracts their body sizes from *budget,
// which is the number of bytes that the request may still read.
func countReasons(letters []core.Peeked, budget *int) []DeadReason {
	out := []DeadReason{}
	for i := range letters {
		*budget -= len(letters[i].Body)
		d := &letters[i].DeadLetter
		reason := enumName(d.Reason, reasonNames())
		j := slices.IndexFunc(out, func(x DeadReason) bool { return x.Source == d.Source && x.Reason == reason })
		if j < 0 {
			j = len(out)
			out = append(out, DeadReason{Source: d.Source, Reason: reason})
		}
		out[j].Messages++
		if at := fromMillis(d.FirstAt); at.After(out[j].Last) {
			out[j].Last = at
		}
	}
	slices.SortStableFunc(out, func(x, y DeadReason) int { return cmp.Compare(y.Messages, x.Messages) })
	return out
}
