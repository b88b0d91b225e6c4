package operate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/wait"
)

// shardPoll is the interval at which "shard add" and "shard drain" check their progress.
const shardPoll = time.Second

// NewShardCommand returns the command "broker shard".
func NewShardCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "shard",
		Short: "List, add, drain and resume the shards of a cluster",
		Long:  "--admin may point to any node of any shard.",
		Args:  command.OnlyCommands,
		RunE:  command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	cmd.AddCommand(
		newShardListCommand(std, c),
		newShardAddCommand(std, c),
		newShardDrainCommand(std, c),
		newShardResumeCommand(std, c),
	)
	return cmd
}

func newShardListCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ls",
		Short: "List the shards with their redundancy and message counts",
		Long: "Reports the problem and exits with 1 if a shard is unreachable, suspended or degraded, holds orphaned\n" +
			"partitions, or has other access settings than shard 0. TOLERATES is the number of node failures that a\n" +
			"shard can still survive. For the nodes of one shard, see 'broker cluster status'.",
		Args: cobra.NoArgs,
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		var list adminapi.ShardList
		if err := command.Call(cmd.Context(), c, adminapi.ListShards, nil, &list); err != nil {
			return err
		}
		t := command.Table{Header: []string{
			"SHARD", "STATE", "PRIMARY", "REACHABLE", "PARTITIONS", "MESSAGES", "TOLERATES", "ADMIN",
		}}
		var names []string
		for _, s := range list.Shards {
			names = append(names, strconv.Itoa(s.Shard))
			if s.Suspended {
				s.State = "suspended"
			}
			t.Add(strconv.Itoa(s.Shard), s.State, command.Dash(s.Primary), yesNo(s.Reachable),
				ifKnown(s.Partitions), ifKnown(s.Messages),
				ifKnown(s.FailuresTolerated), command.Dash(s.Admin))
		}
		if err := out.Show(list, t, names...); err != nil {
			return err
		}
		return reportHealth(std, "degraded", list.Warnings, list.Problems)
	})
	return cmd
}

func ifKnown[T int | int64](n *T) string {
	if n == nil {
		return "-"
	}
	return fmt.Sprint(*n)
}

func newShardAddCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "add NUMBER",
		Short: "Start to use a new shard",
		Long: "First start the shard's nodes with --shard NUMBER. Standard queues with 'shards: all' then get a partition\n" +
			"on it. Stored messages and existing FIFO queues stay where they are. The command is safe to repeat.",
	}
	return addShardChange(cmd, std, c, func(ctx context.Context, w shardWaiter) error {
		starting := func(s adminapi.Shard) string {
			if s.State == adminapi.ShardStarting {
				return "waiting until it has a primary that reaches shard 0"
			}
			return ""
		}
		add := func() error {
			return changeShard(ctx, w, adminapi.AddShard, adminapi.AddShardRequest{Shard: &w.shard})
		}

		// Wait for a shard whose nodes are still starting. For an unknown shard, the broker explains what is missing.
		before, err := w.await(ctx, starting)
		if err == nil {
			command.PrintEscaped(std.Err, "adding shard %d\n", w.shard)
			err = add()
		}
		if err != nil && before.State == "" {
			// The shard's nodes may have appeared while the broker was waiting for them.
			if now, waitErr := w.await(ctx, starting); waitErr == nil && now.State != "" {
				err = add()
			}
		}
		if err != nil || w.noWait {
			return err
		}

		s, err := w.await(ctx, func(s adminapi.Shard) string {
			if s.Partitions == nil {
				return "waiting until it responds"
			}
			return ""
		})
		if err != nil {
			return err
		}
		command.PrintEscaped(std.Out, "shard %d is %s; partitions: %d\n", w.shard, s.State, *s.Partitions)
		return nil
	})
}

func newShardDrainCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "drain NUMBER",
		Short: "Stop sending to a shard, and retire it once it is empty",
		Long: "Messages are not moved: the shard retires when consumers have deleted all its messages, including dead\n" +
			"letters. You can then stop its nodes. A drain cannot be undone, and the number cannot be used again.\n" +
			"Shard 0 cannot be drained, nor can a shard that holds a FIFO partition or a queue's only partition.\n" +
			"The command is safe to repeat, and the drain continues if you interrupt it.",
	}
	return addShardChange(cmd, std, c, func(ctx context.Context, w shardWaiter) error {
		err := changeShard(ctx, w, command.At(adminapi.DrainShard, strconv.Itoa(w.shard)), nil)
		if errors.Is(err, context.Canceled) {
			return command.Failf(command.ExitError,
				"interrupted; shard %d may have started to drain; see 'broker shard ls'", w.shard)
		}
		if err != nil || w.noWait {
			return err
		}
		if _, err = w.await(ctx, drainProgress); errors.Is(err, context.Canceled) {
			return command.Failf(command.ExitError,
				"interrupted; shard %d continues to drain; repeat the command to follow its progress", w.shard)
		}
		if err == nil {
			command.PrintEscaped(std.Out, "shard %d is retired; you can stop its nodes\n", w.shard)
		}
		return err
	})
}

func newShardResumeCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "resume NUMBER",
		Short: "Accept that a shard has lost data, and use it again",
		Long: "A shard that returns empty or with older data, as after a restore, is suspended. It resumes by itself if you\n" +
			"start it with its latest volumes. If those are lost, this command makes it resume with the data that it has.\n" +
			"Without --yes, the command only says what would be lost, and exits with 2. It is safe to repeat.\n" +
			"If two shards report the data of different clusters, run it on the one that is to take the other's users and policies.\n" +
			"In that case, or if it discards the messages of deleted queues, " +
			"also pass --preview with the ID that it prints.",
		Args: cobra.ExactArgs(1),
	}
	yes := command.AddAcceptFlag(cmd)
	preview := cmd.Flags().String("preview", "", "with --yes, accept only the effects of the preview with this `ID`")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		shard, err := parseShard(args[0])
		if err != nil {
			return err
		}
		op := adminapi.PreviewShardConfirmation
		if *yes {
			op = command.With(adminapi.ResumeShard, "preview", *preview)
		}
		var out adminapi.ShardConfirmation
		if err := command.Call(cmd.Context(), c, command.At(op, strconv.Itoa(shard)), nil, &out); err != nil {
			return err
		}
		for _, effect := range out.Effects {
			command.PrintEscaped(std.Out, "- %s\n", effect)
		}
		switch {
		case len(out.Effects) == 0 && !*yes:
			return command.Failf(command.ExitUsage, "shard %d is not suspended, so there is nothing to confirm", shard)
		case len(out.Effects) == 0:
			command.PrintEscaped(std.Out, "shard %d is not suspended, so there is nothing to confirm\n", shard)
		case !*yes:
			return command.Failf(command.ExitUsage,
				"nothing was changed; pass --yes --preview %s to accept the loss", out.Preview)
		default:
			command.PrintEscaped(std.Out, "the loss on shard %d is confirmed\n", shard)
		}
		return nil
	})
	return cmd
}

func parseShard(arg string) (int, error) {
	shard, err := strconv.ParseUint(arg, 10, 16)
	if err != nil {
		return 0, command.Failf(command.ExitUsage, "invalid shard %q: use a number from 0 to 65535", arg)
	}
	return int(shard), nil
}

// drainProgress describes what keeps a shard from retiring. It returns "" for a retired shard.
func drainProgress(s adminapi.Shard) string {
	switch {
	case s.State == adminapi.ShardRetired:
		return ""
	case s.Suspended:
		return strings.Join(s.Problems, "; ")
	case s.Messages == nil:
		return "waiting until it responds"
	}
	text := "messages left: " + command.Count(*s.Messages)
	for _, b := range s.Largest {
		text += fmt.Sprintf("; %s: %d ready, %d in flight, %d delayed", b.Queue, b.Ready, b.InFlight, b.Delayed)
		if b.Blocked > 0 {
			text += fmt.Sprintf(", %d blocked", b.Blocked)
		}
		if b.DeadLetters {
			text += " (dead letters: redrive, consume or purge them)"
		}
	}
	return text
}

// shardWaiter follows the progress of "shard add" or "shard drain".
type shardWaiter struct {
	c      *command.Client
	err    io.Writer
	shard  int
	noWait bool
}

// addShardChange adds the argument and flags that "shard add" and "shard drain" share, and makes cmd call run.
func addShardChange(
	cmd *cobra.Command, std command.Streams, c *command.Client, run func(context.Context, shardWaiter) error,
) *cobra.Command {
	noWait := cmd.Flags().Bool("no-wait", false, "only send the request; follow the progress with 'broker shard ls'")
	timeout := command.NewDuration(cmd, "timeout", 0, "stop waiting after this long and exit with 7; 0: no limit")
	cmd.Args = cobra.ExactArgs(1)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		shard, err := parseShard(args[0])
		if err != nil {
			return err
		}
		ctx := cmd.Context()
		if *timeout > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, *timeout)
			defer cancel()
		}
		if err = run(ctx, shardWaiter{c, std.Err, shard, *noWait}); errors.Is(err, context.DeadlineExceeded) {
			return command.Failf(command.ExitTimeout,
				"still waiting after %v; repeat the command to continue", *timeout)
		}
		return err
	})
	return cmd
}

// changeShard requests a change to the shard. With many queues, the change outlasts the broker's time limit for one
// request, so it repeats a request that has timed out. It does so even with --no-wait, because the change may not be
// recorded yet.
func changeShard[In any](ctx context.Context, w shardWaiter, op adminapi.Operation[In, adminapi.None], body In) error {
	for {
		if err := command.Call(ctx, w.c, op, body, nil); !command.HasExitCode(err, command.ExitTimeout) {
			return err
		}
		command.PrintEscaped(w.err, "shard %d: still updating the queues\n", w.shard)
		time.Sleep(shardPoll / 10) // in case the broker reports timeouts at once
	}
}

// await polls the shard's status and prints each new result of progress, until that result is "". It outlasts
// failovers. With --no-wait, it returns at once.
func (w shardWaiter) await(ctx context.Context, progress func(adminapi.Shard) string) (adminapi.Shard, error) {
	var status adminapi.Shard
	if w.noWait {
		return status, nil
	}

	printed := ""
	for {
		var list adminapi.ShardList
		var text string
		err := command.Call(ctx, w.c, adminapi.ListShards, nil, &list)
		switch {
		case err == nil:
			if i := slices.IndexFunc(list.Shards, func(s adminapi.Shard) bool { return s.Shard == w.shard }); i >= 0 {
				status = list.Shards[i]
			}
			text = progress(status)
		case w.c.FailOver(err), command.HasExitCode(err, command.ExitNotPrimary):
			text = "waiting until the node at --admin has a primary"
		default:
			return status, err
		}
		if text == "" {
			return status, nil
		}

		if text != printed {
			command.PrintEscaped(w.err, "shard %d: %s\n", w.shard, text)
			printed = text
		}
		if !wait.For(ctx.Done(), shardPoll) {
			return status, ctx.Err()
		}
	}
}
