package cli

import (
	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/bridge"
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
		if hasExitCode(err, exitNotFound) {
			return failf(exitNotFound, "no bridge is configured; "+
				"set bridge.site and bridge.remotes in the configuration file, and restart the broker")
		}
		if err != nil {
			return err
		}

		t := table{header: []string{
			"LINK", "DIRECTION", "MOVES", "STATE", "BACKLOG", "FORWARDED", "SKIPPED",
			"POISON", "GAPS", "LAST-CONFIRMED", "LAST-ERROR",
		}}
		names := make([]string, len(list.Links))
		for i, link := range list.Links {
			names[i] = link.Remote + "/" + link.Name
			t.add(linkRow(names[i], link)...)
		}
		for i, link := range list.Links {
			if link.Warning != "" {
				printEscaped(std.err, "warning: link %s: %s\n", names[i], link.Warning)
			}
		}
		return out.show(list.Links, t, names...)
	})
	return cmd
}

func linkRow(name string, link bridge.Status) []string {
	direction := link.Direction
	if link.OnDemand {
		direction += ", on demand"
	}
	moves := "queue " + link.Queue
	if link.Topic != "" {
		moves = "topic " + link.Topic
	}
	backlog := "-"
	if link.Backlog != nil {
		backlog = count(*link.Backlog)
	}
	lastError := "-"
	if link.LastError != "" {
		lastError = age(link.LastErrorAt) + " ago: " + link.LastError
	}
	if link.LastGap != "" && link.LastGap != link.LastError {
		lastError += "; last gap " + age(link.LastGapAt) + " ago: " + link.LastGap
	}

	return []string{
		name, direction, moves, link.State, backlog, count(link.Forwarded), count(link.Skipped),
		count(link.Poison), count(link.Gaps), age(link.LastConfirmedAt), lastError,
	}
}
