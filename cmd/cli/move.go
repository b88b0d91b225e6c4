package cli

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/internal/wait"
)

// Intervals for --wait.
const (
	maxMovePoll        = 200 * time.Millisecond // longest time between polls of the task
	moveReportInterval = 10 * time.Second       // between progress reports
)

// mover starts the tasks of the "redrive", "move" and "rm-message" commands.
type mover struct {
	c      *client
	out    *output
	std    streams
	req    admin.MoveRequest
	filter *admin.MessageFilter
	wait   bool
	yes    bool
}

// addMover adds the flags that those commands share.
func addMover(cmd *cobra.Command, std streams, c *client) *mover {
	m := &mover{c: c, out: addOutput(cmd, std.out, "table"), std: std, filter: addFilter(cmd)}
	cmd.Flags().IntVar(&m.req.Rate, "rate", 0, "messages per second, up to 500; 0: no limit")
	cmd.Flags().Int64Var(&m.req.Count, "count", 0, "take at most this many messages")
	cmd.Flags().BoolVar(&m.req.DryRun, "dry-run", false, "only count the messages")
	cmd.Flags().BoolVar(&m.wait, "wait", false, "wait for the task to finish, and exit with 1 if it fails; the default with a filter")
	cmd.Flags().BoolVarP(&m.yes, "yes", "y", false, "skip the confirmation prompt")
	return m
}

// checkFlags rejects a flag that is empty or zero, as from an unset shell variable. It would widen the selection.
func (m *mover) checkFlags(cmd *cobra.Command) error {
	f := m.filter
	for name, empty := range map[string]bool{
		"id": len(f.IDs) == 0, "text": f.Text == "", "selector": strings.TrimSpace(f.Selector) == "", "state": len(f.States) == 0,
		"group": f.Group == "", "older-than": f.OlderThan == 0, "newer-than": f.NewerThan == 0, "source": f.Source == "",
		"cause": f.Cause == "", "count": m.req.Count == 0, "to": m.req.Destination == "",
	} {
		if empty && cmd.Flags().Changed(name) {
			return failf(exitUsage, "--%s must not be empty or zero", name)
		}
	}
	return nil
}

func (m *mover) run(cmd *cobra.Command, source string) error {
	if err := m.checkFlags(cmd); err != nil {
		return err
	}
	if !m.filter.IsZero() {
		m.req.Filter, m.wait = m.filter, m.wait || !cmd.Flags().Changed("wait")
	}
	ctx, path := cmd.Context(), admin.QueuePath(source, "moves")
	// A script needs no --yes for a move, unless the destination would drop messages.
	if m.req.DryRun || !m.yes && (m.req.Delete || m.req.Filter != nil && isTerminal(m.std.in)) {
		var preview admin.MovePreview
		dryRun := m.req
		dryRun.DryRun = true
		if err := m.c.do(ctx, http.MethodPost, path, dryRun, &preview); err != nil {
			return err
		}
		switch what := m.describe(source, preview); {
		case m.req.DryRun && m.out.format != "table":
			return m.out.show(preview, table{}, fmt.Sprint(preview.Matched))
		case m.req.DryRun:
			printEscaped(m.std.out, "would %s\n", what)
			return nil
		case preview.Matched == 0 && !preview.Partial:
			return failf(exitNotFound, "no message in %s matches", source)
		default:
			if err := confirm(m.std, what); err != nil {
				return err
			}
			if !preview.Partial {
				m.req.Count = preview.Matched // never take more than the user has confirmed
			}
		}
	}
	if !m.yes && !m.req.Delete {
		if err := confirmDiscards(ctx, m.std, m.c, path, m.req); err != nil {
			return err
		}
	}
	var move admin.Move
	if err := m.c.do(ctx, http.MethodPost, path, m.req, &move); err != nil {
		return err
	}
	reportAt := time.Now().Add(moveReportInterval)
	for poll := time.Millisecond; m.wait && isActive(move); poll = min(2*poll, maxMovePoll) {
		if time.Now().After(reportAt) {
			reportAt = time.Now().Add(moveReportInterval)
			printEscaped(m.std.err, "the task has taken %d messages so far; if it stalls, run 'broker queue explain %s'\n", move.Moved, source)
		}
		wait.For(ctx.Done(), poll)
		moves, err := listMoves(ctx, m.c, source)
		if err != nil {
			return fmt.Errorf("%w; the task continues, see 'broker task ls %s'", err, source)
		}
		i := slices.IndexFunc(moves, func(other admin.Move) bool { return other.ID == move.ID })
		if i < 0 {
			return failf(exitNotFound, "the move task no longer exists")
		}
		move = moves[i]
	}
	return cmp.Or(showMoves(m.out, move), m.outcome(move))
}

// describe says what the task would do.
func (m *mover) describe(source string, preview admin.MovePreview) string {
	n := messagesText(preview.Matched, preview.Partial)
	switch {
	case m.req.Delete:
		return fmt.Sprintf("delete %s from %s", n, source)
	case m.req.Destination == "":
		return fmt.Sprintf("redrive %s from %s", n, source)
	}
	return fmt.Sprintf("move %s from %s to %s", n, source, m.req.Destination)
}

// outcome returns an error if a finished task has failed, or has left messages that the user selected.
func (m *mover) outcome(move admin.Move) error {
	const skipped = "messages left: %d; they are not dead letters, or their source queue no longer exists. Use --to to choose a queue"
	ids := int64(len(slices.Compact(slices.Sorted(slices.Values(m.filter.IDs)))))
	switch {
	case move.State == "failed":
		return failf(exitError, "the move task failed: %s; the remaining messages are still in %s", move.Failure, move.Source)
	case move.State != "completed":
	case move.Skipped > 0 && move.Filtered:
		return failf(exitError, skipped, move.Skipped)
	case move.Skipped > 0:
		printEscaped(m.std.err, skipped+"\n", move.Skipped)
	case move.Moved < min(ids, cmp.Or(m.req.Count, ids)):
		return failf(exitNotFound, "only %d of the %d messages were still in %s", move.Moved, ids, move.Source)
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
		if m.Delete {
			to = "(deleted)"
		} else if to == "" {
			to = "(original queues)"
		}
		if m.Filtered && isActive(m) {
			state += fmt.Sprintf(": examined %d/%d", m.Examined, m.ToExamine)
		}
		if m.Rate > 0 {
			rate = fmt.Sprint(m.Rate)
		}
		if m.Failure != "" {
			state += ": " + m.Failure
		}
		moved := fmt.Sprint(m.Moved)
		if !m.Filtered || m.State == "completed" { // with a filter, the total is known only at the end
			moved += fmt.Sprint("/", m.ToMove)
		}
		ids = append(ids, m.ID)
		t.add(m.ID, m.Source, to, state, moved, rate, age(m.StartedAt)+" ago")
	}
	return out.show(moves, t, ids...)
}

// selectionHelp describes the filter flags of the commands that move messages.
const selectionHelp = "Without a filter, the task takes the ready messages. A filter, such as --id or --text, selects messages\n" +
	"in any state, even in flight. They arrive as new messages."

func newQueueRedriveCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "redrive NAME",
		Short: "Return dead-lettered messages to their source queues",
		Long: "Starts a task that moves the messages of a dead-letter queue to their source queues, or to the queue\n" +
			"given by --to. Messages without a source queue are left in place.\n" + selectionHelp,
		Args: cobra.ExactArgs(1),
	}
	m := addMover(cmd, std, c)
	cmd.Flags().StringVar(&m.req.Destination, "to", "", "`QUEUE` to move the messages to")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error { return m.run(cmd, args[0]) })
	return cmd
}

func newQueueMoveCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "move NAME DESTINATION",
		Short: "Move messages from one queue to another",
		Long:  selectionHelp,
		Args:  cobra.ExactArgs(2),
	}
	m := addMover(cmd, std, c)
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		m.req.Destination = args[1]
		if args[1] == "" {
			return failf(exitUsage, "the destination must not be empty")
		}
		return m.run(cmd, args[0])
	})
	return cmd
}

func newQueueRemoveMessageCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rm-message NAME [ID...]",
		Short: "Delete messages by ID or with a filter",
		Long: "Deletes messages in any state, even in flight or in the middle of a FIFO group. 'queue peek' shows the IDs,\n" +
			"and takes the same filter. An ID that matches no message is an error.",
		Args: cobra.MinimumNArgs(1),
	}
	m := addMover(cmd, std, c)
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		m.req.Delete, m.filter.IDs = true, append(m.filter.IDs, args[1:]...)
		if m.filter.IsZero() {
			return failf(exitUsage, "give message IDs or a filter, such as --text; 'broker queue peek %s' shows the messages", args[0])
		}
		return m.run(cmd, args[0])
	})
	return cmd
}

func newTaskCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "task",
		Short: "List and cancel the tasks that move or delete messages",
		Long:  "'queue move', 'queue redrive' and 'queue rm-message' start tasks, and so does SQS's StartMessageMoveTask.",
		Args:  onlyCommands,
		RunE:  action(needSubcommand),
	}
	c := addClient(cmd)
	cmd.AddCommand(newTaskListCommand(std, c), newTaskCancelCommand(std, c))
	return cmd
}

func newTaskListCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "ls QUEUE", Short: "List a queue's recent move tasks, newest first", Args: cobra.ExactArgs(1)}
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

func newTaskCancelCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cancel QUEUE [ID]",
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
			i := slices.IndexFunc(moves, isActive)
			if i < 0 {
				return failf(exitNotFound, "no move task is running for %s", args[0])
			}
			id = moves[i].ID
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
