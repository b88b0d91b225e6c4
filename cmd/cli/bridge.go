package cli

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/internal/adminapi"
	"github.com/leasemq/broker/plugins/bridge"
)

func newBridgeCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use: "bridge", Short: "Show the links to other brokers",
		Args: onlyCommands, RunE: action(needSubcommand),
	}
	cmd.AddCommand(newBridgeListCommand(std, addClient(cmd)))
	return cmd
}

func newBridgeListCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls", Short: "List the bridge links with their progress and last error", Args: cobra.NoArgs,
		Long: "A link is idle, forwarding, blocked or disconnected. The backlog counts only local messages.\n" +
			"A gap is an occasion on which a link may have missed messages.\n" +
			"The counts start at zero after a restart or failover.",
	}
	out := addOutput(cmd, std.out, "table")
	cmd.RunE = action(func(cmd *cobra.Command, _ []string) error {
		type linkList struct {
			Links []bridge.Status `json:"links"`
		}
		var list linkList
		err := call(cmd.Context(), c, adminapi.PluginStatus[linkList]("bridge", "links"), nil, &list)
		if f, ok := errors.AsType[*failure](err); ok && f.code == exitNotFound {
			return failf(exitNotFound, "no bridge is configured; "+
				"set bridge.site and bridge.remotes in the configuration file, and restart the broker")
		} else if err != nil {
			return err
		}
		t := table{header: []string{
			"LINK", "DIRECTION", "MOVES", "STATE", "BACKLOG", "FORWARDED", "SKIPPED",
			"POISON", "GAPS", "LAST-CONFIRMED", "LAST-ERROR",
		}}
		names := make([]string, len(list.Links))
		for i, l := range list.Links {
			direction := l.Direction
			moves := "queue " + l.Queue
			backlog := "-"
			lastError := "-"
			if l.OnDemand {
				direction += ", on demand"
			}
			if l.Topic != "" {
				moves = "topic " + l.Topic
			}
			if l.Backlog != nil {
				backlog = count(*l.Backlog)
			}
			if l.LastError != "" {
				lastError = age(l.LastErrorAt) + " ago: " + l.LastError
			}
			if l.LastGap != "" && l.LastGap != l.LastError {
				lastError += "; last gap " + age(l.LastGapAt) + " ago: " + l.LastGap
			}
			names[i] = l.Remote + "/" + l.Name
			t.add(names[i], direction, moves, l.State, backlog, count(l.Forwarded),
				count(l.Skipped), count(l.Poison), count(l.Gaps),
				age(l.LastConfirmedAt), lastError)
		}
		for i, l := range list.Links {
			if l.Warning != "" {
				printEscaped(std.err, "warning: link %s: %s\n", names[i], l.Warning)
			}
		}
		return out.show(list.Links, t, names...)
	})
	return cmd
}
