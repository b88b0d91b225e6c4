package messaging

import (
	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/bridge"
)

// NewBridgeCommand returns the command "broker bridge".
func NewBridgeCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use: "bridge", Short: "Show the links to other brokers",
		Args: command.OnlyCommands, RunE: command.Action(command.NeedSubcommand),
	}
	cmd.AddCommand(newBridgeListCommand(std, command.AddClient(cmd)))
	return cmd
}

func newBridgeListCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls", Short: "List the bridge links with their progress and last error", Args: cobra.NoArgs,
		Long: "A link is idle, forwarding, blocked or disconnected. The backlog counts only local messages.\n" +
			"A gap is an occasion on which a link may have missed messages.\n" +
			"The counts start at zero after a restart or failover.",
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		type linkList struct {
			Links []bridge.Status `json:"links"`
		}
		var list linkList
		err := command.Call(cmd.Context(), c, adminapi.PluginStatus[linkList]("bridge", "links"), nil, &list)
		if command.HasExitCode(err, command.ExitNotFound) {
			return command.Failf(command.ExitNotFound, "no bridge is configured; "+
				"set bridge.site and bridge.remotes in the configuration file, and restart the broker")
		}
		if err != nil {
			return err
		}

		t := command.Table{Header: []string{
			"LINK", "DIRECTION", "MOVES", "STATE", "BACKLOG", "FORWARDED", "SKIPPED",
			"POISON", "GAPS", "LAST-CONFIRMED", "LAST-ERROR",
		}}
		names := make([]string, len(list.Links))
		for i, link := range list.Links {
			names[i] = link.Remote + "/" + link.Name
			t.Add(linkRow(names[i], link)...)
		}
		for i, link := range list.Links {
			if link.Warning != "" {
				command.PrintEscaped(std.Err, "warning: link %s: %s\n", names[i], link.Warning)
			}
		}
		return out.Show(list.Links, t, names...)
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
		backlog = command.Count(*link.Backlog)
	}
	lastError := "-"
	if link.LastError != "" {
		lastError = command.Age(link.LastErrorAt) + " ago: " + link.LastError
	}
	if link.LastGap != "" && link.LastGap != link.LastError {
		lastError += "; last gap " + command.Age(link.LastGapAt) + " ago: " + link.LastGap
	}

	return []string{
		name, direction, moves, link.State, backlog, command.Count(link.Forwarded), command.Count(link.Skipped),
		command.Count(link.Poison), command.Count(link.Gaps), command.Age(link.LastConfirmedAt), lastError,
	}
}
