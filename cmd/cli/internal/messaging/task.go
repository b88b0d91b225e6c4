package messaging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/deliveryrate"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/wait"
)

// Intervals for --wait.
const (
	maxTaskPoll        = 200 * time.Millisecond // longest time between polls of the task
	taskReportInterval = 10 * time.Second       // between progress reports
)

// taskStarter starts the tasks of the "redrive", "move", "replay" and "rm-message" commands.
type taskStarter struct {
	c      *command.Client
	out    *command.Output
	std    command.Streams
	req    adminapi.TaskRequest
	filter *adminapi.MessageFilter
	wait   bool
	yes    bool
}

// addTaskStarter adds the flags that those commands share.
func addTaskStarter(cmd *cobra.Command, std command.Streams, c *command.Client) *taskStarter {
	m := &taskStarter{c: c, out: command.AddOutput(cmd, std.Out, "table"), std: std, filter: addFilter(cmd)}
	cmd.Flags().Func("rate", "`N` messages per second, up to 500; 0: no limit", func(text string) (err error) {
		m.req.Rate, err = deliveryrate.PerSecond(text)
		return err
	})
	cmd.Flags().Int64Var(&m.req.Count, "count", 0, "take at most this many messages")
	cmd.Flags().BoolVar(&m.req.DryRun, "dry-run", false, "only count the messages")
	cmd.Flags().BoolVar(&m.wait, "wait", false,
		"wait for the task to finish, and exit with 1 if it fails; the default with a filter")
	cmd.Flags().BoolVarP(&m.yes, "yes", "y", false, "skip the confirmation prompt")
	return m
}

// checkFlags rejects a flag that is empty or zero, as from an unset shell variable. It would widen the selection.
func (m *taskStarter) checkFlags(cmd *cobra.Command) error {
	f := m.filter
	for name, empty := range map[string]bool{
		"id":         len(f.IDs) == 0,
		"text":       f.Text == "",
		"ref":        len(f.Refs) == 0,
		"loose-text": f.LooseText == "",
		"selector":   strings.TrimSpace(f.Selector) == "",
		"state":      len(f.States) == 0,
		"group":      f.Group == "",
		"older-than": f.OlderThan == 0,
		"newer-than": f.NewerThan == 0,
		"source":     f.Source == "",
		"cause":      f.Cause == "",
		"outcome":    len(f.Outcomes) == 0,
		"count":      m.req.Count == 0,
		"to":         m.req.Destination == "",
	} {
		if empty && cmd.Flags().Changed(name) {
			return command.Failf(command.ExitUsage, "--%s must not be empty or zero", name)
		}
	}
	return nil
}

func (m *taskStarter) run(cmd *cobra.Command, source string) error {
	if err := m.checkFlags(cmd); err != nil {
		return err
	}
	if !m.filter.IsZero() {
		m.req.Filter = m.filter
		m.wait = m.wait || !cmd.Flags().Changed("wait")
	}

	ctx := cmd.Context()
	// A script needs no --yes for a move, unless the destination would drop messages.
	filteredByHand := m.req.Filter != nil && command.IsTerminal(m.std.In)
	mustConfirm := !m.yes && (m.req.Delete || filteredByHand)
	if m.req.DryRun || mustConfirm {
		var preview adminapi.TaskPreview
		dryRun := m.req
		dryRun.DryRun = true
		if err := command.Call(ctx, m.c, command.At(adminapi.StartTaskDryRun(), source), dryRun, &preview); err != nil {
			return err
		}
		if !preview.Partial && (m.req.DryRun || preview.Matched == 0) {
			explainTextLimits(m.std, m.filter, preview.Matched)
		}
		what := m.describe(source, preview)
		incomplete := preview.Coverage != nil && !m.req.Delete
		switch {
		case m.req.DryRun && m.out.Format != "table":
			return m.out.Show(preview, command.Table{}, fmt.Sprint(preview.Matched))
		case m.req.DryRun:
			command.PrintEscaped(m.std.Out, "would %s\n", what)
			if incomplete {
				command.PrintEscaped(m.std.Out, "%s\n", preview.Coverage.Summary)
			}
			return nil
		case incomplete:
			command.PrintEscaped(m.std.Err, "warning: %s\n", preview.Coverage.Summary)
			m.req.AllowIncomplete = true // the prompt below confirms it
		}
		if preview.Matched == 0 && !preview.Partial {
			return command.Failf(command.ExitNotFound, "no message in %s matches", m.sourceText(source))
		}

		if m.req.History && m.req.Delete {
			command.PrintEscaped(m.std.Err, "%s\n", historyCopiesNote)
		}
		if err := command.Confirm(m.std, what); err != nil {
			return err
		}
		if !preview.Partial {
			m.req.Count = preview.Matched // never take more than the user has confirmed
		}
	}
	if !m.yes && !m.req.Delete {
		if err := command.ConfirmDiscards(ctx, m.std, m.c, command.At(adminapi.PreviewTask, source), m.req); err != nil {
			return err
		}
	}

	task, err := m.start(ctx, source)
	if err != nil {
		return err
	}
	if m.wait {
		ended, err := m.await(ctx, source, task)
		if err != nil {
			return err
		}
		task = ended
	}

	showErr := showTasks(m.out, task)
	m.explainMatches(task)
	taskErr := m.outcome(task) // may print a warning, even if the output failed
	return cmp.Or(showErr, taskErr)
}

// start starts the task. If the broker refuses an incomplete replay, start asks for a confirmation and tries again.
func (m *taskStarter) start(ctx context.Context, source string) (task adminapi.Task, _ error) {
	op := command.At(adminapi.StartTask, source)
	err := command.Call(ctx, m.c, op, m.req, &task)
	refusal, unconfirmed := errors.AsType[command.UnconfirmedError](err)
	if !unconfirmed {
		return task, err
	}
	command.PrintEscaped(m.std.Err, "warning: %s\n", refusal.Error())
	if !m.yes {
		if err := command.Confirm(m.std, "replay only what "+historyText(source)+" has kept"); err != nil {
			return task, err
		}
	}
	m.req.AllowIncomplete = true
	err = command.Call(ctx, m.c, op, m.req, &task)
	return task, err
}

// await polls a task until it is no longer active, and returns its final state.
func (m *taskStarter) await(ctx context.Context, source string, task adminapi.Task) (adminapi.Task, error) {
	reportAt := time.Now().Add(taskReportInterval)
	for poll := time.Millisecond; isActive(task); poll = min(2*poll, maxTaskPoll) {
		if time.Now().After(reportAt) {
			reportAt = time.Now().Add(taskReportInterval)
			command.PrintEscaped(m.std.Err,
				"the task has taken %d messages so far; if it stalls, run %s\n",
				taken(task), printable.Hint("broker", "queue", "explain", "--", source))
		}
		wait.For(ctx.Done(), poll)

		tasks, err := listTasks(ctx, m.c, source)
		if m.c.FailOver(err) {
			tasks, err = listTasks(ctx, m.c, source)
		}
		if err != nil {
			return task, fmt.Errorf("%w; the task continues, see %s", err, printable.Hint("broker", "task", "ls", "--", source))
		}
		i := slices.IndexFunc(tasks, func(other adminapi.Task) bool { return other.ID == task.ID })
		if i < 0 {
			return task, command.Failf(command.ExitNotFound, "the task no longer exists")
		}
		task = tasks[i]
	}
	return task, nil
}

// sourceText names the queue or the history from which the task takes messages.
func (m *taskStarter) sourceText(source string) string {
	if m.req.History {
		return historyText(source)
	}
	return source
}

func historyText(queue string) string { return "the history of " + queue }

// describe says what the task would do.
func (m *taskStarter) describe(source string, preview adminapi.TaskPreview) string {
	n := command.MessagesText(preview.Matched, preview.Partial)
	switch {
	case m.req.Delete:
		return fmt.Sprintf("delete %s from %s", n, m.sourceText(source))
	case m.req.History:
		return fmt.Sprintf("replay %s from %s to %s", n, historyText(source), cmp.Or(m.req.Destination, source))
	case m.req.Destination == "":
		return fmt.Sprintf("redrive %s from %s", n, source)
	}
	return fmt.Sprintf("move %s from %s to %s", n, source, m.req.Destination)
}

// outcome returns an error if a finished task has failed, or has left messages that the user selected.
func (m *taskStarter) outcome(task adminapi.Task) error {
	const skipped = "messages left: %d; they are not dead letters, or their source queue no longer exists. " +
		"Use --to to choose a queue"
	source := m.sourceText(task.Source)
	ids := int64(len(slices.Compact(slices.Sorted(slices.Values(m.filter.IDs)))))
	switch {
	case task.State == "failed" && task.Action == "replay":
		return command.Failf(command.ExitError,
			"the replay failed after %s: %s; repeating the command starts again from the first message",
			command.MessagesText(task.Moved, false), task.Failure)
	case task.State == "failed":
		return command.Failf(command.ExitError, "the task failed: %s; the remaining messages are still in %s",
			task.Failure, source)
	case task.State != "completed":
	case task.Action == "replay" && task.Skipped+task.Expired > 0:
		return command.Failf(command.ExitError,
			"messages not replayed: %d had no content in the history, and %d were gone or damaged at their turn",
			task.Skipped, task.Expired)
	case task.Skipped > 0 && task.Filtered:
		return command.Failf(command.ExitError, skipped, task.Skipped)
	case task.Skipped > 0:
		command.PrintEscaped(m.std.Err, skipped+"\n", task.Skipped)
	case taken(task) < min(ids, cmp.Or(m.req.Count, ids)):
		return command.Failf(command.ExitNotFound,
			"only %d of the %d messages were still in %s", taken(task), ids, source)
	}
	return nil
}

// taken returns the number of messages that a task has moved or deleted.
func taken(t adminapi.Task) int64 { return t.Moved + t.Deleted }

func isActive(m adminapi.Task) bool { return m.State == "running" || m.State == "cancelling" }

func listTasks(ctx context.Context, c *command.Client, source string) ([]adminapi.Task, error) {
	list := adminapi.TaskList{Tasks: []adminapi.Task{}}
	err := command.Call(ctx, c, command.At(adminapi.ListTasks, source), nil, &list)
	return list.Tasks, err
}

// showTasks prints tasks.
func showTasks(out *command.Output, tasks ...adminapi.Task) error {
	t := command.Table{Header: []string{"ID", "ACTION", "QUEUE", "DESTINATION", "STATE", "MESSAGES", "RATE", "STARTED"}}
	var ids []string
	for _, m := range tasks {
		to := command.Dash(m.Destination)
		rate := "-"
		state := m.State
		if m.Action == "redrive" {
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
		source := m.Source
		if m.History {
			source += " (history)"
		}
		done := fmt.Sprint(taken(m))
		if !m.Filtered || m.State == "completed" { // with a filter, the total is known only at the end
			done += fmt.Sprint("/", m.Total)
		}
		ids = append(ids, m.ID)
		t.Add(m.ID, m.Action, source, to, state, done, rate, command.Age(m.StartedAt)+" ago")
	}
	return out.Show(tasks, t, ids...)
}

// selectionHelp describes the filter flags of the commands that move messages.
const selectionHelp = "Without a filter, the task takes the ready messages. " +
	"A filter, such as --id or --text, selects messages\n" +
	"in any state, even in flight. They arrive as new messages."

func newQueueRedriveCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "redrive NAME",
		Short: "Return dead-lettered messages to their source queues",
		Long: "Starts a task that moves the messages of a dead-letter queue to their source queues, or to the queue\n" +
			"given by --to. Messages without a source queue are left in place.\n" + selectionHelp,
		Args: cobra.ExactArgs(1),
	}
	m := addTaskStarter(cmd, std, c)
	cmd.Flags().StringVar(&m.req.Destination, "to", "", "`QUEUE` to move the messages to")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error { return m.run(cmd, args[0]) })
	return cmd
}

func newQueueMoveCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "move NAME DESTINATION",
		Short: "Move messages from one queue to another",
		Long:  selectionHelp,
		Args:  cobra.ExactArgs(2),
	}
	m := addTaskStarter(cmd, std, c)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		m.req.Destination = args[1]
		if args[1] == "" {
			return command.Failf(command.ExitUsage, "the destination must not be empty")
		}
		return m.run(cmd, args[0])
	})
	return cmd
}

func newQueueReplayCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "replay NAME",
		Short: "Send finished messages again, from a queue's history",
		Long: "Sends copies of the messages that match a filter, in the order in which they were first sent.\n" +
			"The copies have new IDs and no TTL, and the history keeps its entries.\n" +
			"Without --outcome or --id, only acknowledged messages match.\n" +
			"The replay is refused if one of its FIFO groups has messages in the destination.\n" +
			"With --from or --newer-than, it needs a confirmation if the history does not cover the whole period.",
		Example: "  broker queue replay orders --from 2027-01-31T12:00:00Z --until 2027-01-31T13:00:00Z",
		Args:    cobra.ExactArgs(1),
	}
	m := addTaskStarter(cmd, std, c)
	addOutcome(cmd, m.filter)
	cmd.Flags().StringVar(&m.req.Destination, "to", "", "`QUEUE` to send the copies to (default: NAME)")
	cmd.Flags().BoolVar(&m.req.AllowReorder, "allow-reorder", false,
		"add the copies of a FIFO group behind the messages that it has in the destination")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		m.req.History = true
		if m.filter.IsZero() {
			return command.Failf(command.ExitUsage, "give a filter, such as --from and --until; %s shows the messages",
				printable.Hint("broker", "queue", "search", "--history", "--", args[0]))
		}
		return m.run(cmd, args[0])
	})
	return cmd
}

func newQueueRemoveMessageCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rm-message NAME [ID...]",
		Short: "Delete messages by ID or with a filter",
		Long: "Deletes messages in any state, even in flight or in the middle of a FIFO group. 'queue peek' shows the IDs,\n" +
			"and takes the same filter. An ID that matches no message is an error.",
		Args: cobra.MinimumNArgs(1),
	}
	m := addTaskStarter(cmd, std, c)
	addHistory(cmd, &m.req.History, m.filter)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		m.req.Delete = true
		m.filter.IDs = append(m.filter.IDs, args[1:]...)
		if m.filter.IsZero() {
			hint := printable.Hint("broker", "queue", "peek", "--", args[0])
			if m.req.History {
				hint = printable.Hint("broker", "queue", "search", "--history", "--", args[0])
			}
			return command.Failf(command.ExitUsage,
				"give message IDs or a filter, such as --text; %s shows the messages", hint)
		}
		return m.run(cmd, args[0])
	})
	return cmd
}

// NewTaskCommand returns the command "broker task".
func NewTaskCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "task",
		Short: "List and cancel the tasks that move or delete messages",
		Long: "'queue move', 'queue redrive', 'queue replay' and 'queue rm-message' start tasks,\n" +
			"and so does SQS's StartMessageMoveTask.",
		Args: command.OnlyCommands,
		RunE: command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	cmd.AddCommand(newTaskListCommand(std, c), newTaskCancelCommand(std, c))
	return cmd
}

func newTaskListCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ls [QUEUE]",
		Short: "List the recent tasks of one queue or of all queues, newest first",
		Long:  "Without QUEUE, the command makes one request for each queue, and omits internal queues.",
		Args:  cobra.MaximumNArgs(1),
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) (err error) {
		var tasks []adminapi.Task
		if len(args) == 1 {
			tasks, err = listTasks(cmd.Context(), c, args[0])
		} else {
			tasks, err = listAllTasks(cmd.Context(), c)
		}
		if err != nil {
			return err
		}
		return showTasks(out, tasks...)
	})
	return cmd
}

func listAllTasks(ctx context.Context, c *command.Client) (all []adminapi.Task, _ error) {
	queues, err := command.FetchList(ctx, c, adminapi.ListQueues, &command.ListFlags{},
		func(p *adminapi.QueueList) ([]adminapi.Queue, string) { return p.Queues, p.Next },
		func(q adminapi.Queue) string { return q.Name })
	if err != nil {
		return nil, err
	}
	for _, q := range queues {
		tasks, err := listTasks(ctx, c, q.Name)
		if err != nil && !command.HasExitCode(err, command.ExitNotFound) { // the queue may have just been deleted
			return nil, err
		}
		all = append(all, tasks...)
	}
	slices.SortStableFunc(all, func(a, b adminapi.Task) int { return b.StartedAt.Compare(a.StartedAt) })
	return all, nil
}

func newTaskCancelCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cancel QUEUE [ID]",
		Short: "Cancel a task; what it has moved or deleted is not restored",
		Args:  cobra.RangeArgs(1, 2),
	}
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		id := ""
		if len(args) == 2 {
			id = args[1]
		} else {
			tasks, err := listTasks(cmd.Context(), c, args[0])
			if err != nil {
				return err
			}
			i := slices.IndexFunc(tasks, isActive)
			if i < 0 {
				return command.Failf(command.ExitNotFound, "no task is running for %s", args[0])
			}
			if slices.ContainsFunc(tasks[i+1:], isActive) {
				return command.Failf(command.ExitUsage, "several tasks are running; add an ID from %s",
					printable.Hint("broker", "task", "ls", "--", args[0]))
			}
			id = tasks[i].ID
		}
		var res adminapi.TaskProgress
		op := command.At(command.At(adminapi.CancelTask, args[0]), id)
		if err := command.Call(cmd.Context(), c, op, nil, &res); err != nil {
			return err
		}
		switch res.Action {
		case "delete":
			command.PrintEscaped(std.Err, "cancelled; messages already deleted: %d\n", res.Deleted)
		case "replay":
			command.PrintEscaped(std.Err, "cancelled; messages already replayed: %d\n", res.Moved)
		default:
			command.PrintEscaped(std.Err, "cancelled; messages already moved: %d\n", res.Moved)
		}
		return nil
	})
	return cmd
}
