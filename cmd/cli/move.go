package cli

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/internal/wait"
)

// movePoll is the interval at which --wait polls a move task.
const movePoll = 200 * time.Millisecond

// mover starts move tasks for the "redrive" and "move" commands.
type mover struct {
	c    *client
	out  *output
	err  io.Writer
	rate int
	wait bool
}

// addMover adds the flags that the "redrive" and "move" commands share.
func addMover(cmd *cobra.Command, std streams, c *client) *mover {
	m := &mover{c: c, out: addOutput(cmd, std.out, "table"), err: std.err}
	cmd.Flags().IntVar(&m.rate, "rate", 0, "messages per second, up to 500; 0: no limit")
	cmd.Flags().BoolVar(&m.wait, "wait", false, "wait for the task to finish; exit with 1 if it fails")
	return m
}

func (m *mover) run(ctx context.Context, source, destination string) error {
	var move admin.Move
	req := admin.MoveRequest{Destination: destination, Rate: m.rate}
	if err := m.c.do(ctx, http.MethodPost, admin.QueuePath(source, "moves"), req, &move); err != nil {
		return err
	}
	for m.wait && isActive(move) {
		if !wait.For(ctx.Done(), movePoll) {
			return ctx.Err()
		}
		moves, err := listMoves(ctx, m.c, source)
		if err != nil {
			return err
		}
		found := false
		for _, other := range moves {
			if other.ID == move.ID {
				move, found = other, true
			}
		}
		if !found {
			return failf(exitNotFound, "the move task no longer exists")
		}
	}
	if err := showMoves(m.out, move); err != nil {
		return err
	}
	if left := move.ToMove - move.Moved - move.Expired; left > 0 && move.State == "completed" && destination == "" {
		printEscaped(m.err, "messages left: %d; they have no source queue or were received during the move. Inspect them with 'broker queue peek %s -o json', or use --to\n", left, source)
	}
	if move.State == "failed" {
		return failf(exitError, "the move task failed: %s", move.Failure)
	}
	return nil
}

func isActive(m admin.Move) bool { return m.State == "running" || m.State == "cancelling" }

func listMoves(ctx context.Context, c *client, source string) ([]admin.Move, error) {
	list := admin.MoveList{Moves: []admin.Move{}}
	err := c.do(ctx, http.MethodGet, admin.QueuePath(source, "moves"), nil, &list)
	return list.Moves, err
}

// showMoves prints move tasks.
func showMoves(out *output, moves ...admin.Move) error {
	t := table{header: []string{"ID", "SOURCE", "DESTINATION", "STATE", "MOVED", "RATE", "STARTED"}}
	var ids []string
	for _, m := range moves {
		to, rate, state := m.Destination, "-", m.State
		if to == "" {
			to = "(original queues)"
		}
		if m.Rate > 0 {
			rate = fmt.Sprint(m.Rate)
		}
		if m.Failure != "" {
			state += ": " + m.Failure
		}
		ids = append(ids, m.ID)
		t.add(m.ID, m.Source, to, state, fmt.Sprintf("%d/%d", m.Moved, m.ToMove), rate, age(m.StartedAt)+" ago")
	}
	return out.show(moves, t, ids...)
}

func newQueueRedriveCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "redrive NAME",
		Short: "Return dead-lettered messages to their source queues",
		Long: "Starts a task that moves the ready messages of a dead-letter queue to their source queues, or to the\n" +
			"queue given by --to. They arrive as new messages. Messages without a source queue are left in place.",
		Args: cobra.ExactArgs(1),
	}
	m := addMover(cmd, std, c)
	var to string
	cmd.Flags().StringVar(&to, "to", "", "`QUEUE` to move all messages to")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error { return m.run(cmd.Context(), args[0], to) })
	return cmd
}

func newQueueMoveCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "move NAME DESTINATION",
		Short: "Move messages from one queue to another",
		Long: "Starts a task that moves the ready messages.\n" +
			"The messages arrive as new messages.",
		Args: cobra.ExactArgs(2),
	}
	m := addMover(cmd, std, c)
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		if args[1] == "" {
			return failf(exitUsage, "the destination must not be empty")
		}
		return m.run(cmd.Context(), args[0], args[1])
	})
	return cmd
}

func newQueueMovesCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "moves NAME", Short: "List a queue's recent move tasks, newest first", Args: cobra.ExactArgs(1)}
	out := addOutput(cmd, std.out, "table")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		moves, err := listMoves(cmd.Context(), c, args[0])
		if err != nil {
			return err
		}
		return showMoves(out, moves...)
	})
	return cmd
}

func newQueueCancelMoveCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cancel-move NAME [ID]",
		Short: "Cancel a move task; messages already moved are not moved back",
		Args:  cobra.RangeArgs(1, 2),
	}
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		id := ""
		if len(args) == 2 {
			id = args[1]
		} else {
			moves, err := listMoves(cmd.Context(), c, args[0])
			if err != nil {
				return err
			}
			if len(moves) == 0 || !isActive(moves[0]) {
				return failf(exitNotFound, "no move task is running for %s", args[0])
			}
			id = moves[0].ID
		}
		var res admin.MoveCancelled
		if err := c.do(cmd.Context(), http.MethodDelete, admin.QueuePath(args[0], "moves", id), nil, &res); err != nil {
			return err
		}
		printEscaped(std.err, "cancelled; messages already moved: %d\n", res.Moved)
		return nil
	})
	return cmd
}
