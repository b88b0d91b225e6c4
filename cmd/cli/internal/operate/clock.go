package operate

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/wait"
)

// Time limit and polling interval when waiting for a reset, which reads every stored message.
const (
	clockResetTimeout = 10 * time.Minute
	clockResetPoll    = 200 * time.Millisecond
)

// NewClockCommand returns the command "broker clock".
func NewClockCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "clock",
		Short: "Inspect, correct or advance the broker time",
		Long: "The broker time supplies all stored times. It follows the wall clock, but never goes backward by itself.\n" +
			"In a sharded cluster, a command acts on the shard of the node at --admin.",
		Args: command.OnlyCommands,
		RunE: command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	cmd.AddCommand(newClockStatusCommand(std, c), newClockResetCommand(std, c), newClockAdvanceCommand(std, c))
	return cmd
}

func newClockAdvanceCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "advance DURATION",
		Short: "Move the broker time forward in a test",
		Long: "Needs a standalone broker with --dev and --memory. Acts as if the time had passed while no client received\n" +
			"anything, and returns when everything that was due has happened.",
		Example: "  broker clock advance 90s",
		Args:    cobra.ExactArgs(1),
	}
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		var req adminapi.AdvanceRequest
		if err := req.By.UnmarshalText([]byte(args[0])); err != nil {
			return command.Fail(command.ExitUsage, err)
		}
		var st adminapi.Clock
		if err := command.Call(cmd.Context(), c, adminapi.AdvanceClock, req, &st); err != nil {
			return err
		}
		command.PrintEscaped(std.Err, "the broker time is %s, %s ahead\n",
			st.Time.Format(time.RFC3339), configs.DurationText(time.Duration(st.Advanced)))
		return nil
	})
	return cmd
}

func newClockStatusCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Compare the broker time with the wall clock",
		Long: "Exits with 1 if they differ by more than 5 seconds. " +
			"'broker cluster status' compares the nodes' clocks.",
		Args: cobra.NoArgs,
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		var st adminapi.Clock
		if err := command.Call(cmd.Context(), c, adminapi.GetClock, nil, &st); err != nil {
			return err
		}
		offset := st.Time.Sub(st.Wall).Round(time.Second)
		grace := "-"
		if !st.GraceUntil.IsZero() {
			grace = st.GraceUntil.Format(time.RFC3339)
		}
		t := command.Table{Header: []string{"TIME", "WALL", "OFFSET", "AGREED", "GRACE UNTIL"}}
		t.Add(st.Time.Format(time.RFC3339), st.Wall.Format(time.RFC3339), offset.String(), yesNo(st.Agreed), grace)
		inSync := (offset - time.Duration(st.Advanced)).Abs().Milliseconds() <= clock.Tolerance
		if err := out.Show(st, t, st.Time.Format(time.RFC3339)); err != nil || inSync {
			return err
		}
		return command.Failf(command.ExitError,
			"the broker time differs from the wall clock; if the wall clock is correct, run 'broker clock reset'")
	})
	return cmd
}

func newClockResetCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reset",
		Short: "Set the broker time to the wall clock",
		Long: "Correct the system clocks first. The broker disconnects its clients as in a restart, corrects the stored\n" +
			"times and resumes. No stored message is lost.",
		Args: cobra.NoArgs,
	}
	yes := cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		var st adminapi.Clock
		if err := command.Call(cmd.Context(), c, adminapi.GetClock, nil, &st); err != nil {
			return err
		}
		if st.Time.Equal(st.Wall) {
			command.PrintEscaped(std.Err, "the broker time already matches the wall clock\n")
			return nil
		}
		change := fmt.Sprintf("set the broker time from %s to %s",
			st.Time.Format(time.RFC3339), st.Wall.Format(time.RFC3339))
		if !*yes {
			if err := command.Confirm(std, "disconnect all clients and "+change); err != nil {
				return err
			}
		}
		if err := resetClock(cmd.Context(), c); err != nil {
			return err
		}
		command.PrintEscaped(std.Err, "%s\n", change)
		return nil
	})
	return cmd
}

// resetClock starts a reset and waits until the broker serves with the new time.
func resetClock(ctx context.Context, c *command.Client) error {
	var st adminapi.Clock
	if err := command.Call(ctx, c, adminapi.ResetClock, nil, &st); err != nil {
		return err
	}
	for began := time.Now(); time.Since(began) < clockResetTimeout; {
		if !wait.For(ctx.Done(), clockResetPoll) {
			return ctx.Err()
		}
		// Requests fail during the reset.
		err := command.Call(ctx, c, adminapi.GetClock, nil, &st)
		if err == nil && st.Time.Equal(st.Wall) {
			return nil
		}
		c.FailOver(err)
	}
	return command.Failf(command.ExitTimeout,
		"the reset did not finish within %v; see the broker's log and 'broker clock status'",
		clockResetTimeout)
}
