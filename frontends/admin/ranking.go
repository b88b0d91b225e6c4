package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/broker/core"
)

// ranked is a queue and its position in a ranking. A higher score ranks first, and tiebreak orders equal scores.
type ranked struct {
	core.Activity
	score    float64
	tiebreak uint64
}

func compareRanked(x, y *ranked) int {
	if c := cmp.Or(cmp.Compare(y.score, x.score), cmp.Compare(y.tiebreak, x.tiebreak)); c != 0 {
		return c
	}
	return strings.Compare(x.Name, y.Name)
}

// topQueues returns the best queues according to rank, up to the given limit and best first. It also returns the totals
// of all queues. It loads no queue into memory.
func topQueues(ctx context.Context, e *core.Engine, limit int, rank func(core.Activity) ranked) ([]ranked, core.Totals, error) {
	var kept []ranked
	// To avoid sorting all queues, collect twice the limit, and then keep the better half. After the first trim, a queue
	// that ranks below kept[limit-1] cannot be part of the result.
	trimmed := false
	trim := func() {
		slices.SortFunc(kept, func(x, y ranked) int { return compareRanked(&x, &y) })
		kept, trimmed = kept[:min(len(kept), max(0, limit))], true
	}
	totals, err := e.Survey(ctx, func(a core.Activity) {
		if r := rank(a); limit > 0 && (!trimmed || compareRanked(&r, &kept[limit-1]) < 0) {
			if kept = append(kept, r); len(kept) == 2*limit {
				trim()
			}
		}
	})
	trim()
	return kept, totals, err
}

// selection chooses the queues to monitor individually: those with the most stored messages plus recent traffic.
//
// The choice is stable, so that time series have few gaps. To replace a selected queue that has messages or recent
// traffic, another queue needs more than twice its score, plus selectionMargin.
type selection struct {
	mu       sync.Mutex
	selected map[string]bool
}

// selectionMargin keeps queues with very low scores from replacing each other.
const selectionMargin = 10

// update selects up to limit queues and returns them, together with the totals of all queues.
func (s *selection) update(ctx context.Context, e *core.Engine, limit int) ([]ranked, core.Totals, error) {
	s.mu.Lock()
	previous := s.selected
	s.mu.Unlock()
	top, totals, err := topQueues(ctx, e, limit, func(a core.Activity) ranked {
		r := ranked{Activity: a, score: float64(a.Messages) + a.Recent}
		if previous[a.Name] {
			r.tiebreak = 1
			if r.score > 0 {
				r.score = 2*r.score + selectionMargin
			}
		}
		return r
	})
	if err != nil {
		return nil, totals, err
	}
	next := make(map[string]bool, len(top))
	for i := range top {
		next[top[i].Name] = true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.selected = next
	return top, totals, nil
}
