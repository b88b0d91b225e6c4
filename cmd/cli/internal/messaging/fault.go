package messaging

import (
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// NewFaultCommand returns the command "broker fault".
func NewFaultCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "fault",
		Short: "Inject faults to test an application",
		Long:  "Needs a standalone broker with --dev. Faults last until they are cleared, or until a reset or restart.",
		Args:  command.OnlyCommands,
		RunE:  command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	cmd.AddCommand(newFaultAddCommand(c), newFaultListCommand(std, c), newFaultClearCommand(c))
	return cmd
}

func newFaultAddCommand(c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "add KIND",
		Short: "Add a fault for the queues or topics that match",
		Long: "KIND is one of these:\n" +
			"  duplicate      an acknowledged message is delivered once more\n" +
			"  shuffle        later messages overtake earlier ones in polls\n" +
			"  refuse         a send fails with a retryable error, and stores nothing\n" +
			"  lose-response  a send is stored, but its sender gets an error",
		Example: "  broker fault add duplicate --queue orders --count 1\n" +
			"  broker fault add refuse --topic sns/events --share 0.2 --seed 7",
		Args: cobra.ExactArgs(1),
	}
	var rule fault.Rule
	f := cmd.Flags()
	f.StringVar(&rule.Queue, "queue", "", "affect the queues that match this `PATTERN`, in which * is any text")
	f.StringVar(&rule.Topic, "topic", "", "affect the topics that match this `FILTER`")
	f.IntVar(&rule.Count, "count", 0, "stop after `N` faults (default: never)")
	f.Float64Var(&rule.Share, "share", 1, "affect this `FRACTION` of the operations")
	f.Uint64Var(&rule.Seed, "seed", 0, "`NUMBER` that determines the random choices")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if !(rule.Share > 0 && rule.Share <= 1) { // JSON would omit 0, and cannot hold NaN
			return command.Failf(command.ExitUsage, "invalid --share %v: use a number above 0 and up to 1", rule.Share)
		}
		rule.Kind = fault.Kind(args[0])
		return command.Call(cmd.Context(), c, adminapi.AddFault, rule, nil)
	})
	return cmd
}

func newFaultListCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List the faults, and how often each has fired", Args: cobra.NoArgs}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		var list adminapi.FaultList
		if err := command.Call(cmd.Context(), c, adminapi.ListFaults, nil, &list); err != nil {
			return err
		}
		t := command.Table{Header: []string{"KIND", "QUEUE", "TOPIC", "COUNT", "SHARE", "SEED", "MATCHED", "FIRED"}}
		var kinds []string
		for _, f := range list.Faults {
			count := "-"
			if f.Count > 0 {
				count = strconv.Itoa(f.Count)
			}
			t.Add(string(f.Kind), command.Dash(f.Queue), command.Dash(f.Topic), count, fmt.Sprint(f.Share),
				fmt.Sprint(f.Seed), strconv.Itoa(f.Matched), strconv.Itoa(f.Fired))
			kinds = append(kinds, string(f.Kind))
		}
		return out.Show(list.Faults, t, kinds...)
	})
	return cmd
}

func newFaultClearCommand(c *command.Client) *cobra.Command {
	cmd := &cobra.Command{Use: "clear", Short: "Remove all faults", Args: cobra.NoArgs}
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		return command.Call(cmd.Context(), c, adminapi.ClearFaults, nil, nil)
	})
	return cmd
}
