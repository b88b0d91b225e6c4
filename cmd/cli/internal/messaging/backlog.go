package messaging

import (
	"context"
	"fmt"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// announceBacklog returns a function that prints how many messages are lost with a queue or a session.
func announceBacklog(std command.Streams, c *command.Client) func(*cobra.Command, string) error {
	return func(cmd *cobra.Command, name string) error {
		var q adminapi.Queue
		switch err := command.Call(cmd.Context(), c, command.At(adminapi.GetQueue, name), nil, &q); {
		case err == nil:
			printBacklog(std, q)
		case !command.HasExitCode(err, command.ExitNotFound): // a session need not have a queue
			return fmt.Errorf("cannot count the messages of %s (--yes skips the count): %w", name, err)
		}
		return nil
	}
}

func printBacklog(std command.Streams, q adminapi.Queue) {
	command.PrintEscaped(std.Err,
		"%s: %s would be discarded\n", q.Name, command.MessagesText(q.Stats.Messages, q.Stats.Partial))
	if h := q.History; h != nil {
		command.PrintEscaped(std.Err, "%s: its history of %s would be discarded too\n",
			q.Name, command.MessagesText(h.Entries, q.Stats.Partial))
	}
}

// queueRemover deletes queues, and no more than it has announced.
type queueRemover struct {
	std        command.Streams
	client     *command.Client
	conditions map[string]url.Values // by queue
}

func (r queueRemover) announce(cmd *cobra.Command, name string) (err error) {
	r.conditions[name], err = announceRemoval(cmd.Context(), r.std, r.client, name)
	return err
}

func (r queueRemover) remove(cmd *cobra.Command, name string) error {
	// This queue may send to another of the announced ones, whose condition would then fail. So check those now.
	for other, conditions := range r.conditions {
		if other == name || !conditions.Has("if_removal") {
			continue
		}
		var q adminapi.Queue
		get := command.With(command.At(adminapi.GetQueue, other), "removal", "true")
		if err := command.Call(cmd.Context(), r.client, get, nil, &q); err != nil {
			return err
		}
		if q.Removal == nil || fmt.Sprint(q.Removal.Version) != conditions.Get("if_removal") {
			return command.Failf(command.ExitConflict,
				"nothing was deleted, because what sends to %s has changed; run the command again", other)
		}
		conditions.Del("if_removal")
	}
	op := command.WithQuery(command.At(adminapi.DeleteQueue, name), r.conditions[name])
	delete(r.conditions, name)
	return command.Call(cmd.Context(), r.client, op, nil, nil)
}

// announceRemoval prints what deleting a queue would do. It returns the conditions that keep the deletion from doing more.
func announceRemoval(ctx context.Context, std command.Streams, c *command.Client, name string) (url.Values, error) {
	var q adminapi.Queue
	get := command.At(adminapi.GetQueue, name)
	err := command.Call(ctx, c, command.With(get, "removal", "true"), nil, &q)
	if command.HasExitCode(err, command.ExitUsage) { // an earlier release lacks the parameter
		err = command.Call(ctx, c, get, nil, &q)
	}
	if command.HasExitCode(err, command.ExitNotFound) { // the deletion reports it
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("cannot count the messages of %s (--yes skips the count): %w", name, err)
	}
	printBacklog(std, q)
	if q.Removal == nil || q.Internal {
		return nil, nil
	}
	for _, effect := range q.Removal.Effects {
		command.PrintEscaped(std.Err, "%s: %s\n", name, effect)
	}
	conditions := url.Values{"if_version": {fmt.Sprint(q.Version)}, "if_removal": {fmt.Sprint(q.Removal.Version)}}
	hasEntries := q.History != nil && q.History.Entries > 0
	if q.Stats.Messages == 0 && !hasEntries && q.Placement == nil {
		conditions.Set("if_empty", "true")
	}
	return conditions, nil
}

// historyCopiesNote says what erasing entries of a history leaves.
const historyCopiesNote = "dead letters, replayed copies and backups of these messages stay"

// announceHistory is like announceBacklog for the history of a queue.
func announceHistory(std command.Streams, c *command.Client) func(*cobra.Command, string) error {
	return func(cmd *cobra.Command, name string) error {
		var q adminapi.Queue
		err := command.Call(cmd.Context(), c, command.At(adminapi.GetQueue, name), nil, &q)
		if h := q.History; err == nil && h != nil {
			command.PrintEscaped(std.Err, "%s: its history of %s would be discarded\n",
				name, command.MessagesText(h.Entries, q.Stats.Partial))
			command.PrintEscaped(std.Err, "%s: %s\n", name, historyCopiesNote)
		}
		return err
	}
}
