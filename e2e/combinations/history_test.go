package combinations

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	coremessage "github.com/leasemq/broker/core/message"
)

// checkHistory compares the history with the messages that have left the queue, and then consumes a replay.
func (s *scenario) checkHistory() {
	skipped := s.has(durable) || s.has(temporary) // by the policy
	s.do("", "search the history", func() error {
		page, err := s.broker.operator.Search(s.broker.t.Context(), s.to.name, core.SearchOptions{History: true, Limit: 100})
		switch {
		case skipped && errors.Is(err, core.ErrNoHistory):
			return nil
		case err != nil:
			return err
		}
		var got []string
		for _, m := range page.Messages {
			got = append(got, fmt.Sprintf("%s %s", m.Body, m.Outcome()))
		}
		slices.Sort(got)
		if want := s.model.entries(); !slices.Equal(got, want) {
			return fmt.Errorf("the history has %q, want %q", got, want)
		}
		return nil
	})
	// A replay stops at a full queue, and the model could not tell the copies of two runs apart.
	if !skipped && s.features&(sizeLimits|schedules) == 0 {
		s.consumeAgain("replay the history", s.replay)
	}
}

// entries returns the sorted IDs and outcomes of the messages that have left the queue.
func (q *model) entries() (all []string) {
	for _, m := range q.messages {
		switch {
		case m.acked:
			all = append(all, fmt.Sprint(m.id, " ", coremessage.Acknowledged))
		case m.dead:
			all = append(all, fmt.Sprint(m.id, " ", coremessage.DeadLettered))
		case m.expired(moment{time.Now(), false}):
			all = append(all, fmt.Sprint(m.id, " ", coremessage.Expired))
		}
	}
	slices.Sort(all)
	return all
}

// replay copies the acknowledged messages in the order of sending. The copies have no delay or time to live of their own.
func (s *scenario) replay() error {
	ctx := s.broker.t.Context()
	for _, m := range slices.Clone(s.model.messages) {
		if m.acked {
			s.model.store(message{id: m.id, group: m.group, color: m.color, priority: m.priority}, 0, time.Now())
		}
	}
	o := core.MoveOptions{Source: s.to.name, History: true, Filter: inspect.Filter{Text: "m"}} // every ID has that letter
	if _, err := s.broker.operator.StartMove(ctx, o); err != nil {
		return err
	}
	for range 1000 {
		time.Sleep(time.Millisecond)
		tasks, err := s.broker.operator.MoveTasks(ctx, s.to.name, 1)
		if err != nil || tasks[0].State == core.MoveCompleted {
			return err
		}
	}
	return errors.New("the replay did not complete")
}
