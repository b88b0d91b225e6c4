package admin

import (
	"fmt"
	"net/http"
	"strconv"

	"github.com/leasemq/broker/core"
)

func (a *backend) startMove(r *http.Request, b []byte) (int, any, error) {
	var req MoveRequest
	if err := decode(b, &req); err != nil {
		return 0, nil, err
	}
	if req.Rate < 0 || req.Rate > core.MaxMoveRate {
		return 0, nil, fmt.Errorf("%w: invalid rate %d: use 0 to %d", core.ErrInvalidArgument, req.Rate, core.MaxMoveRate)
	}
	source := r.PathValue("queue")
	if req.Destination == "" {
		if err := a.checkDeadLetters(r, source); err != nil {
			return 0, nil, err
		}
	} else {
		auditResource(r, source+" -> "+req.Destination)
	}
	t, err := a.client.StartMove(r.Context(), core.MoveOptions{Source: source, Destination: req.Destination, Rate: req.Rate, SkipUnroutable: true})
	if err != nil {
		return 0, nil, err
	}
	return http.StatusCreated, apiMove(&t), nil
}

// checkDeadLetters checks that the named queue is another queue's dead-letter queue. As in SQS, a move task may omit
// its destination only if its source is a dead-letter queue.
func (a *backend) checkDeadLetters(r *http.Request, name string) error {
	if _, err := a.client.Queue(r.Context(), name); err != nil {
		return err
	}
	sources, err := a.client.Sources(r.Context(), name, "", 1)
	if err == nil && len(sources) == 0 {
		err = fmt.Errorf("%w: %s is not a dead-letter queue, so a destination is required", core.ErrInvalidArgument, name)
	}
	return err
}

func (a *backend) listMoves(r *http.Request) (int, any, error) {
	limit, err := queryInt(r, "limit", core.MoveTasksKept, core.MoveTasksKept)
	if err != nil {
		return 0, nil, err
	}
	tasks, err := a.client.MoveTasks(r.Context(), r.PathValue("queue"), limit)
	if err != nil {
		return 0, nil, err
	}
	list := MoveList{Moves: make([]Move, len(tasks))}
	for i := range tasks {
		list.Moves[i] = apiMove(&tasks[i])
	}
	return http.StatusOK, list, nil
}

func (a *backend) cancelMove(r *http.Request) (int, any, error) {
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

func apiMove(t *core.MoveTask) Move {
	return Move{
		ID:          strconv.FormatUint(uint64(t.ID), 16),
		Source:      t.Source,
		Destination: t.Destination,
		Rate:        t.Rate,
		State:       enumName(t.State, moveStateNames()),
		Failure:     enumName(t.Failure, moveFailureNames()),
		StartedAt:   fromMillis(t.StartedAt),
		ToMove:      t.ToMove,
		Moved:       t.Moved,
		Expired:     t.Expired,
	}
}

// moveStateNames lists the API names of core.MoveState, indexed by value.
func moveStateNames() []string {
	return []string{"running", "completed", "cancelling", "cancelled", "failed"}
}

// moveFailureNames lists the API names of core.MoveFailure, indexed by value.
func moveFailureNames() []string {
	return []string{"", "no_destination", "no_origin", "destination_full", "unreadable", "time_over"}
}
