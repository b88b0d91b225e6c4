package messaging

import (
	"fmt"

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
			command.PrintEscaped(std.Err,
				"%s: %s would be discarded\n", name, command.MessagesText(q.Stats.Messages, q.Stats.Partial))
			if h := q.History; h != nil {
				command.PrintEscaped(std.Err, "%s: its history of %s would be discarded too\n",
					name, command.MessagesText(h.Entries, q.Stats.Partial))
			}
		case !command.HasExitCode(err, command.ExitNotFound): // a session need not have a queue
			return fmt.Errorf("cannot count the messages of %s (--yes skips the count): %w", name, err)
		}
		return nil
	}
}

// announceHistory is like announceBacklog for the history of a queue.
func announceHistory(std command.Streams, c *command.Client) func(*cobra.Command, string) error {
	return func(cmd *cobra.Command, name string) error {
		var q adminapi.Queue
		err := command.Call(cmd.Context(), c, command.At(adminapi.GetQueue, name), nil, &q)
		if h := q.History; err == nil && h != nil {
			command.PrintEscaped(std.Err, "%s: its history of %s would be discarded\n",
				name, command.MessagesText(h.Entries, q.Stats.Partial))
		}
		return err
	}
}
