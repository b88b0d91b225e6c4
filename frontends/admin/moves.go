package admin

import (
	"fmt"
	"net/http"
	"strconv"

	"github.com/leasemq/broker/core"
)

func (a *access) startMove(r *http.Request, b []byte) (int, any, error) {
	var req MoveRequest
	if err := decode(b, &req); err != nil {
		return 0, nil, err
	}
	if req.Rate < 0 || req.Rate > core.MaxMoveRate {
		return 0, nil, fmt.Errorf("%w: rate is %d, not 0 to %d", core.ErrInvalidArgument, req.Rate, core.MaxMoveRate)
	}
	source := r.PathValue("queue")
	if req.Destination == "" {
		if err := a.checkDeadLetters(r, source); err != nil {
			return 0, nil, err
		}
	}
	t, err := a.client.StartMove(r.Context(), core.MoveOptions{Source: source, Destination: req.Destination, Rate: req.Rate, SkipUnroutable: true})
	if err != nil {
		return 0, nil, err
	}
	return http.StatusCreated, showMove(&t), nil
}

// checkDeadLetters refuses, as SQS does, to send messages back out of a queue that is the
// dead-letter queue of none.
func (a *access) checkDeadLetters(r *http.Request, name string) error {
	if _, err := a.client.Queue(r.Context(), name); err != nil {
		return err
	}
	sources, err := a.client.Sources(r.Context(), name, "", 1)
	if err == nil && len(sources) == 0 {
		err = fmt.Errorf("%w: %s is the dead-letter queue of no queue, and its messages can only be moved to one that is named", core.ErrInvalidArgument, name)
	}
	return err
}

func (a *access) listMoves(r *http.Request) (int, any, error) {
	limit, err := number(r, "limit", core.MoveTasksKept, core.MoveTasksKept)
	if err != nil {
		return 0, nil, err
	}
	tasks, err := a.client.MoveTasks(r.Context(), r.PathValue("queue"), limit)
	if err != nil {
		return 0, nil, err
	}
	list := MoveList{Moves: make([]Move, len(tasks))}
	for i := range tasks {
		list.Moves[i] = showMove(&tasks[i])
	}
	return http.StatusOK, list, nil
}

func (a *access) cancelMove(r *http.Request) (int, any, error) {
	id, err := strconv.ParseUint(r.PathValue("move"), 16, 64)
	if err != nil {
		return 0, nil, core.ErrNoMove
	}
	moved, err := a.client.CancelMove(r.Context(), r.PathValue("queue"), core.Seq(id))
	if err != nil {
		return 0, nil, err
	}
	return http.StatusOK, MoveCancelled{Moved: moved}, nil
}

// showMove returns t as the API shows it.
func showMove(t *core.MoveTask) Move {
	return Move{
		ID:          strconv.FormatUint(uint64(t.ID), 16),
		Source:      t.Source,
		Destination: t.Destination,
		Rate:        t.Rate,
		State:       nameOf(t.State, namesOfMoveState()),
		Failure:     nameOf(t.Failure, namesOfMoveFailure()),
		StartedAt:   when(t.StartedAt),
		ToMove:      t.ToMove,
		Moved:       t.Moved,
		Expired:     t.Expired,
	}
}

// namesOfMoveState are the spellings of core.MoveState, by number.
func namesOfMoveState() []string {
	return []string{"running", "completed", "cancelling", "cancelled", "failed"}
}

// namesOfMoveFailure are the spellings of core.MoveFailure, by number.
func namesOfMoveFailure() []string {
	return []string{"", "no_destination", "no_origin", "other_kind", "destination_full", "unreadable", "time_over"}
}
