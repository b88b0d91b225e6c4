package messaging

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
)

// NewQueueCommand returns the command "broker queue".
func NewQueueCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "queue",
		Short: "Create, inspect, change and delete queues",
		Args:  command.OnlyCommands,
		RunE:  command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	cmd.AddCommand(
		newQueueListCommand(std, c),
		newQueueCreateCommand(std, c),
		newQueueShowCommand(std, c),
		newQueueExplainCommand(std, c),
		newQueueTraceCommand(std, c),
		newQueueConsumersCommand(std, c),
		newQueuePauseCommand(std, c, adminapi.PauseQueue, "pause", "Stop delivery from queues, while sends continue"),
		newQueuePauseCommand(std, c, adminapi.ResumeQueue, "resume", "Resume delivery from paused queues"),
		newQueueSetCommand(std, c),
		newQueueRemoveCommand(std, c),
		newQueuePurgeCommand(std, c),
		newQueuePeekCommand(std, c),
		newQueueSearchCommand(std, c),
		newQueueFailuresCommand(std, c),
		newQueueExportCommand(std, c),
		newQueueImportCommand(std, c),
		newQueueRemoveMessageCommand(std, c),
		newQueueRedriveCommand(std, c),
		newQueueMoveCommand(std, c),
		newQueueReplayCommand(std, c),
	)
	return cmd
}

func newQueueListCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ls [PREFIX]",
		Short: "List queues with their message counts",
		Args:  cobra.MaximumNArgs(1),
	}
	out := command.AddOutput(cmd, std.Out, "table")
	internal := cmd.Flags().Bool("internal", false, "include the internal queues of sessions and subscriptions")
	list := command.AddListFlags(cmd,
		"name", "name, or with the highest first: messages, in-flight, age, in-rate or out-rate")
	cmd.Example = "  broker queue ls --sort messages --count 10\n  broker queue ls --search dead"
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		query := url.Values{"internal": {strconv.FormatBool(*internal)}}
		if len(args) == 1 {
			query.Set("prefix", args[0])
			command.Warn(std.Err, match.QueueHint(args[0]))
		}
		all, err := command.FetchList(cmd.Context(), c, command.WithQuery(adminapi.ListQueues, query), list,
			func(p *adminapi.QueueList) ([]adminapi.Queue, string) { return p.Queues, p.Next },
			func(q adminapi.Queue) string { return q.Name })
		if err != nil {
			return err
		}
		t := command.Table{Header: []string{
			"NAME", "KIND", "MESSAGES", "READY", "IN-FLIGHT", "DELAYED",
			"BYTES", "OLDEST", "CONSUMERS", "IN/S", "OUT/S",
		}}
		var names []string
		for _, q := range all {
			names = append(names, q.Name)
			s := q.Stats
			figure := func(text string) string { return command.AtLeast(s.Partial, text) }
			t.Add(q.Name, q.Kind, figure(command.Count(s.Messages)), figure(command.Count(s.Ready)),
				figure(command.Count(s.InFlight)), figure(command.Count(s.Delayed)), figure(command.BytesText(s.Bytes)),
				command.Age(s.Oldest), consumersText(q),
				figure(rate(s.InRate)), figure(rate(s.OutRate)))
		}
		if slices.ContainsFunc(all, func(q adminapi.Queue) bool { return q.Stats.Partial }) {
			command.PrintEscaped(std.Err, "some counts are %s\n", command.PartialCounts)
		}
		addDeliveryColumn(&t, all)
		return out.Show(all, t, names...)
	})
	return cmd
}

func rate(perSecond *float64) string {
	if perSecond == nil {
		return "-"
	}
	return strconv.FormatFloat(*perSecond, 'f', -1, 64)
}

// consumersText formats the number of a queue's consumers. Some polling clients cannot be counted.
func consumersText(q adminapi.Queue) string {
	switch {
	case !q.Polling:
		return command.AtLeast(q.Stats.Partial, strconv.Itoa(q.Consumers))
	case q.Consumers == 0:
		return "polling"
	}
	return fmt.Sprint(q.Consumers, "+polling")
}

// showQueue prints a queue's settings and statistics.
func showQueue(std command.Streams, out *command.Output, q adminapi.Queue) error {
	defer warnOverridden(std, q)
	defer command.Warn(std.Err, q.Warning)
	t := command.Table{}
	t.Add("name", q.Name)
	t.Add("kind", q.Kind)
	if p := q.Placement; p != nil {
		t.Add("placement", placementText(*p))
	}
	if len(q.DeadLetterSources) > 0 {
		t.Add("dead-letter queue of", strings.Join(q.DeadLetterSources, ", "))
	}
	t.Add("created", q.CreatedAt.Format(time.RFC3339))
	if q.Stats.Partial {
		t.Add("counts", command.PartialCounts)
	}
	addCounts := func(label, text string) {
		if command.AtLeast(q.Stats.Partial, text) == "-" {
			text = "-"
		}
		t.Add(label, text)
	}
	addCounts("messages", countsText(q.Stats.Messages, q.Stats.Ready, q.Stats.Blocked, q.Stats.InFlight, q.Stats.Delayed))
	if p := q.Placement; p != nil && len(p.Partitions) > 1 {
		for _, shard := range p.Partitions {
			t.Add(fmt.Sprint("  on shard ", shard), partitionText(p.Counts, shard))
		}
	}
	if !q.PausedAt.IsZero() {
		t.Add("delivery", "paused since "+q.PausedAt.Format(time.RFC3339))
	}
	if n := q.Stats.Backoff; n > 0 {
		t.Add("waiting for a retry", command.Count(n)+" of those in flight")
	}
	t.Add("consumers", consumersText(q))
	t.Add("bytes", command.AtLeast(q.Stats.Partial, command.BytesText(q.Stats.Bytes)))
	t.Add("oldest", command.Age(q.Stats.Oldest))
	t.Add("kept for", retentionText(q))
	if h := q.History; h != nil {
		t.Add("in the history",
			fmt.Sprintf("%s, size %s, oldest %s", command.MessagesText(h.Entries, false), command.BytesText(h.Bytes),
				command.Age(h.Oldest)))
	}
	t.Add("traffic", "since the last restart or failover:")
	addCounts("published", fmt.Sprint(q.Stats.Published))
	addCounts("delivered", fmt.Sprintf("%d (%d redelivered)", q.Stats.Delivered, q.Stats.Redelivered))
	addCounts("removed", fmt.Sprintf("%d acknowledged, %d dead-lettered, %d expired",
		q.Stats.Acknowledged, q.Stats.DeadLettered, q.Stats.Expired))
	for _, f := range configs.QueueFields() {
		if entries, ok := q.Effective[f.Key].(map[string]string); ok {
			for _, name := range command.SortedKeys(entries) {
				t.Add(f.Key, name+"="+entries[name], q.Origins[f.Key])
			}
		} else if text := f.Format(q.Effective[f.Key]); text != "" {
			t.Add(f.Key, text, q.Origins[f.Key])
		}
	}
	return out.Show(q, t, q.Name)
}

// retentionText says how long a queue keeps a message that has no TTL.
func retentionText(q adminapi.Queue) string {
	if d, _ := q.Effective["retention"].(time.Duration); d > 0 {
		return configs.DurationText(d)
	}
	return "unlimited"
}

// countsText formats a number of messages, followed by the number in each state.
func countsText(messages, ready, blocked, inFlight, delayed int64) string {
	waiting := ""
	if blocked > 0 {
		waiting = fmt.Sprintf(" %d waiting for their group,", blocked)
	}
	return fmt.Sprintf("%d (%d ready,%s %d in flight, %d delayed)", messages, ready, waiting, inFlight, delayed)
}

// partitionText describes the messages of a queue on one shard.
func partitionText(counts []adminapi.PartitionCounts, shard int) string {
	for _, c := range counts {
		if c.Shard == shard {
			return countsText(c.Messages, c.Ready, c.Blocked, c.InFlight, c.Delayed)
		}
	}
	return "unknown"
}

// placementText lists the shards that hold a queue's messages, and marks those that take no new ones.
func placementText(p adminapi.Placement) string {
	var items []string
	for _, shard := range p.Partitions {
		item := fmt.Sprint("shard ", shard)
		if !slices.Contains(p.Sends, shard) {
			item += " (no new sends)"
		}
		items = append(items, item)
	}
	return strings.Join(items, ", ")
}

func newQueueCreateCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a queue, unless it already exists with the same settings",
		Long:  "For each setting's details and range, see docs/reference/configuration.md#keys-of-a-queue.",
		Example: `  broker queue create orders
  broker queue create jobs --dead-letter-queue jobs-dead --dead-letter-max-receives 5
  broker queue create events.fifo --content-dedup --retention 7d --max-size 1GiB`,
		Args: cobra.ExactArgs(1),
	}
	out := command.AddOutput(cmd, std.Out, "name")
	settings := adminapi.SettingsUpdate(command.AddQueueFlags(cmd))
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		var q adminapi.Queue
		in := adminapi.CreateQueueRequest{Name: args[0], Settings: settings}
		if err := command.Call(cmd.Context(), c, adminapi.CreateQueue, in, &q); err != nil {
			return err
		}
		return showQueue(std, out, q)
	})
	return cmd
}

func newQueueShowCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{Use: "show NAME", Short: "Show one queue", Args: cobra.ExactArgs(1)}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		var q adminapi.Queue
		if err := command.Call(cmd.Context(), c, command.At(adminapi.GetQueue, args[0]), nil, &q); err != nil {
			return err
		}
		return showQueue(std, out, q)
	})
	return cmd
}

func newQueueSetCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{Use: "set NAME", Short: "Change a queue's settings", Args: cobra.ExactArgs(1)}
	out := command.AddOutput(cmd, std.Out, "table")
	settings := adminapi.SettingsUpdate(command.AddQueueFlags(cmd))
	yes := command.AddDiscardFlag(cmd)
	unset := cmd.Flags().StringSlice("unset", nil, "return a `SETTING` to its policy or default; repeatable")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if len(*unset) > 0 {
			settings[queuesettings.UnsetKey] = *unset
		}
		if len(settings) == 0 {
			return command.Failf(command.ExitUsage, "nothing to set; see --help")
		}
		var q adminapi.Queue
		if !*yes {
			preview := command.At(adminapi.PreviewQueueUpdate, args[0])
			if err := command.ConfirmDiscards(cmd.Context(), std, c, preview, settings); err != nil {
				return err
			}
		}
		if err := command.Call(cmd.Context(), c, command.At(adminapi.UpdateQueue, args[0]), settings, &q); err != nil {
			return err
		}
		return showQueue(std, out, q)
	})
	return cmd
}

func newQueueRemoveCommand(std command.Streams, c *command.Client) *cobra.Command {
	r := queueRemover{std: std, client: c, conditions: map[string]url.Values{}}
	const short = "Delete queues with their messages and history"
	cmd := command.NewDestructiveCommand(std, "rm NAME...", short, "delete", r.announce, r.remove)
	cmd.Long = "--if-empty needs no confirmation. " +
		"It keeps each queue that has a message, even one that is in flight or\n" +
		"delayed or in its history, and then exits with 6. It is refused for a queue with a partition\n" +
		"outside shard 0."
	ifEmpty := cmd.Flags().Bool("if-empty", false, "delete a queue only if it has no messages")
	removeAll := cmd.RunE
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) (err error) {
		if !*ifEmpty {
			return removeAll(cmd, args)
		}
		for _, name := range args {
			deleteIfEmpty := command.With(command.At(adminapi.DeleteQueue, name), "if_empty", "true")
			err = errors.Join(err, command.Call(cmd.Context(), c, deleteIfEmpty, nil, nil))
		}
		return err
	})
	return cmd
}

func newQueuePurgeCommand(std command.Streams, c *command.Client) *cobra.Command {
	purge := func(cmd *cobra.Command, name string) error {
		return command.Call(cmd.Context(), c, command.At(adminapi.PurgeQueue, name), nil, nil)
	}
	purgeHistory := func(cmd *cobra.Command, name string) error {
		op := command.With(command.At(adminapi.PurgeQueue, name), "history", "true")
		return command.Call(cmd.Context(), c, op, nil, nil)
	}
	const short = "Delete all messages in queues, and their history"
	cmd := command.NewDestructiveCommand(std, "purge NAME...", short, "empty", announceBacklog(std, c), purge)
	history := cmd.Flags().Bool("history", false, "delete only the history, and keep the messages")
	purgeAll := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *history {
			action := command.DestructiveAction(std, "empty the history of", announceHistory(std, c), purgeHistory)
			return action(cmd, args)
		}
		return purgeAll(cmd, args)
	}
	return cmd
}

// warnOverridden prints a warning for each setting in which a queue differs from the configuration file.
func warnOverridden(std command.Streams, q adminapi.Queue) {
	for _, key := range command.SortedKeys(q.Overridden) {
		outlook := "applies again at the next start, failover or reload; edit the file to keep this change"
		if queuesettings.Fixed(key, q.Kind == "fifo") {
			outlook = "cannot be applied to an existing queue"
		}
		command.PrintEscaped(std.Err, "warning: the configuration file declares %s: %s, which %s\n",
			key, q.Overridden[key], outlook)
	}
}
