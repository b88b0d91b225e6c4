package core

import (
	"context"
	"errors"
	"strings"
)

// StateCounts counts the messages that are not ready. The fields are those of QueueStats and QueueReport.
type StateCounts struct {
	InFlight, Backoff, Delayed, Blocked int64
}

// CountStates adds up the states of the messages in the queues that [Engine.Survey] visits. It reads storage only for
// queues that can have delayed messages or delivery records, and loads only the former.
func (e *Engine) CountStates(ctx context.Context) (sum StateCounts, _ error) {
	mayHaveStates := map[string]bool{} // of the queues with messages, judging by what is stored
	_, err := e.Survey(ctx, func(a Activity) {
		if a.Messages > 0 {
			// A FIFO queue applies its delay without marking the messages.
			mayHaveStates[a.Name] = a.Received || a.Delayed || strings.HasSuffix(a.Name, ".fifo")
		}
	})
	if err != nil {
		return sum, err
	}
	for name, stored := range mayHaveStates {
		if err := ctx.Err(); err != nil {
			return sum, err
		}
		leased, grouped := e.deliveryInUse(name)
		if !stored && !leased && !grouped {
			continue
		}
		st, err := e.Stats(name)
		if errors.Is(err, ErrStopped) {
			return sum, err
		} else if err != nil {
			continue // the queue has been deleted, or its failure is reported when it is used
		}
		sum.InFlight += st.InFlight
		sum.Backoff += st.Backoff
		sum.Delayed += st.Delayed
		if grouped || st.InFlight > 0 && strings.HasSuffix(name, ".fifo") {
			sum.Blocked += min(e.countBlocked(name), st.Ready)
		}
	}
	return sum, nil
}

// deliveryInUse reports whether a queue is in memory and has leases, and whether it assigns groups to consumers.
func (e *Engine) deliveryInUse(name string) (leased, grouped bool) {
	q := e.queues.get(name)
	if q == nil || !q.lockIfActive() {
		return false, false
	}
	defer q.mu.Unlock()
	if !q.loaded {
		return false, false
	}
	return q.leases.Held() > 0, q.dispatch.Sticky != nil
}
