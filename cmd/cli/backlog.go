package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// announceBacklog returns a function that prints how many messages are lost with a queue or a session.
func announceBacklog(std streams, c *client) func(*cobra.Command, string) error {
	return func(cmd *cobra.Command, name string) error {
		var q adminapi.Queue
		switch err := call(cmd.Context(), c, at(adminapi.GetQueue, name), nil, &q); {
		case err == nil:
			printEscaped(std.err, "%s: %s would be discarded\n", name, messagesText(q.Stats.Messages, q.Stats.Partial))
			if h := q.History; h != nil {
				printEscaped(std.err, "%s: its history of %s would be discarded too\n",
					name, messagesText(h.Entries, q.Stats.Partial))
			}
		case !hasExitCode(err, exitNotFound): // a session need not have a queue
			return fmt.Errorf("cannot count the messages of %s (--yes skips the count): %w", name, err)
		}
		return nil
	}
}

// announceHistory is like announceBacklog for the history of a queue.
func announceHistory(std streams, c *client) func(*cobra.Command, string) error {
	return func(cmd *cobra.Command, name string) error {
		var q adminapi.Queue
		err := call(cmd.Context(), c, at(adminapi.GetQueue, name), nil, &q)
		if h := q.History; err == nil && h != nil {
			printEscaped(std.err, "%s: its history of %s would be discarded\n",
				name, messagesText(h.Entries, q.Stats.Partial))
		}
		return err
	}
}
