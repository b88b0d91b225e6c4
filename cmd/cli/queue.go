package cli

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
)

func newQueueCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "queue",
		Short: "Create, inspect, change and delete queues",
		Args:  onlyCommands,
		RunE:  action(needSubcommand),
	}
	c := addClient(cmd)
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

func newQueueListCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ls [PREFIX]",
		Short: "List queues with their message counts",
		Args:  cobra.MaximumNArgs(1),
	}
	out := addOutput(cmd, std.out, "table")
	internal := cmd.Flags().Bool("internal", false, "include the internal queues of sessions and subscriptions")
	list := addListFlags(cmd, "name", "name, or with the highest first: messages, in-flight, age, in-rate or out-rate")
	cmd.Example = "  broker queue ls --sort messages --count 10\n  broker queue ls --search dead"
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		query := url.Values{"internal": {strconv.FormatBool(*internal)}}
		if len(args) == 1 {
			query.Set("prefix", args[0])
			warn(std.err, match.QueueHint(args[0]))
		}
		all, err := fetchList(cmd.Context(), c, withQuery(adminapi.ListQueues, query), list,
			func(p *adminapi.QueueList) ([]adminapi.Queue, string) { return p.Queues, p.Next },
			func(q adminapi.Queue) string { return q.Name })
		if err != nil {
			return err
		}
		t := table{header: []string{
			"NAME", "KIND", "MESSAGES", "READY", "IN-FLIGHT", "DELAYED",
			"BYTES", "OLDEST", "CONSUMERS", "IN/S", "OUT/S",
		}}
		var names []string
		for _, q := range all {
			names = append(names, q.Name)
			s := q.Stats
			figure := func(text string) string { return atLeast(s.Partial, text) }
			t.add(q.Name, q.Kind, figure(count(s.Messages)), figure(count(s.Ready)), figure(count(s.InFlight)),
				figure(count(s.Delayed)), figure(bytesText(s.Bytes)), age(s.Oldest), consumersText(q),
				figure(rate(s.InRate)), figure(rate(s.OutRate)))
		}
		if slices.ContainsFunc(all, func(q adminapi.Queue) bool { return q.Stats.Partial }) {
			printEscaped(std.err, "some counts are %s\n", partialCounts)
		}
		addDeliveryColumn(&t, all)
		return out.show(all, t, names...)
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
		return atLeast(q.Stats.Partial, strconv.Itoa(q.Consumers))
	case q.Consumers == 0:
		return "polling"
	}
	return fmt.Sprint(q.Consumers, "+polling")
}

// showQueue prints a queue's settings and statistics.
func showQueue(std streams, out *output, q adminapi.Queue) error {
	defer warnOverridden(std, q)
	defer warn(std.err, q.Warning)
	t := table{}
	t.add("name", q.Name)
	t.add("kind", q.Kind)
	if p := q.Placement; p != nil {
		t.add("placement", placementText(*p))
	}
	if len(q.DeadLetterSources) > 0 {
		t.add("dead-letter queue of", strings.Join(q.DeadLetterSources, ", "))
	}
	t.add("created", q.CreatedAt.Format(time.RFC3339))
	if q.Stats.Partial {
		t.add("counts", partialCounts)
	}
	addCounts := func(label, text string) {
		if atLeast(q.Stats.Partial, text) == "-" {
			text = "-"
		}
		t.add(label, text)
	}
	addCounts("messages", countsText(q.Stats.Messages, q.Stats.Ready, q.Stats.Blocked, q.Stats.InFlight, q.Stats.Delayed))
	if p := q.Placement; p != nil && len(p.Partitions) > 1 {
		for _, shard := range p.Partitions {
			t.add(fmt.Sprint("  on shard ", shard), partitionText(p.Counts, shard))
		}
	}
	if !q.PausedAt.IsZero() {
		t.add("delivery", "paused since "+q.PausedAt.Format(time.RFC3339))
	}
	if n := q.Stats.Backoff; n > 0 {
		t.add("waiting for a retry", count(n)+" of those in flight")
	}
	t.add("consumers", consumersText(q))
	t.add("bytes", atLeast(q.Stats.Partial, bytesText(q.Stats.Bytes)))
	t.add("oldest", age(q.Stats.Oldest))
	t.add("kept for", retentionText(q))
	if h := q.History; h != nil {
		t.add("in the history",
			fmt.Sprintf("%s, size %s, oldest %s", messagesText(h.Entries, false), bytesText(h.Bytes), age(h.Oldest)))
	}
	t.add("traffic", "since the last restart or failover:")
	addCounts("published", fmt.Sprint(q.Stats.Published))
	addCounts("delivered", fmt.Sprintf("%d (%d redelivered)", q.Stats.Delivered, q.Stats.Redelivered))
	addCounts("removed", fmt.Sprintf("%d acknowledged, %d dead-lettered, %d expired",
		q.Stats.Acknowledged, q.Stats.DeadLettered, q.Stats.Expired))
	for _, f := range configs.QueueFields() {
		if entries, ok := q.Effective[f.Key].(map[string]string); ok {
			for _, name := range sortedKeys(entries) {
				t.add(f.Key, name+"="+entries[name], q.Origins[f.Key])
			}
		} else if text := f.Format(q.Effective[f.Key]); text != "" {
			t.add(f.Key, text, q.Origins[f.Key])
		}
	}
	return out.show(q, t, q.Name)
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

func newQueueCreateCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a queue, unless it already exists with the same settings",
		Long:  "For each setting's details and range, see docs/reference/configuration.md#keys-of-a-queue.",
		Example: `  broker queue create orders
  broker queue create jobs --dead-letter-queue jobs-dead --dead-letter-max-receives 5
  broker queue create events.fifo --content-dedup --retention 7d --max-size 1GiB`,
		Args: cobra.ExactArgs(1),
	}
	out := addOutput(cmd, std.out, "name")
	settings := adminapi.SettingsUpdate(addQueueFlags(cmd))
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		var q adminapi.Queue
		in := adminapi.CreateQueueRequest{Name: args[0], Settings: settings}
		if err := call(cmd.Context(), c, adminapi.CreateQueue, in, &q); err != nil {
			return err
		}
		return showQueue(std, out, q)
	})
	return cmd
}

func newQueueShowCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "show NAME", Short: "Show one queue", Args: cobra.ExactArgs(1)}
	out := addOutput(cmd, std.out, "table")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		var q adminapi.Queue
		if err := call(cmd.Context(), c, at(adminapi.GetQueue, args[0]), nil, &q); err != nil {
			return err
		}
		return showQueue(std, out, q)
	})
	return cmd
}

func newQueueSetCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "set NAME", Short: "Change a queue's settings", Args: cobra.ExactArgs(1)}
	out := addOutput(cmd, std.out, "table")
	settings := adminapi.SettingsUpdate(addQueueFlags(cmd))
	yes := addDiscardFlag(cmd)
	unset := cmd.Flags().StringSlice("unset", nil, "return a `SETTING` to its policy or default; repeatable")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		if len(*unset) > 0 {
			settings[queuesettings.UnsetKey] = *unset
		}
		if len(settings) == 0 {
			return failf(exitUsage, "nothing to set; see --help")
		}
		var q adminapi.Queue
		if !*yes {
			preview := at(adminapi.PreviewQueueUpdate, args[0])
			if err := confirmDiscards(cmd.Context(), std, c, preview, settings); err != nil {
				return err
			}
		}
		if err := call(cmd.Context(), c, at(adminapi.UpdateQueue, args[0]), settings, &q); err != nil {
			return err
		}
		return showQueue(std, out, q)
	})
	return cmd
}

func newQueueRemoveCommand(std streams, c *client) *cobra.Command {
	remove := func(cmd *cobra.Command, name string) error {
		return call(cmd.Context(), c, at(adminapi.DeleteQueue, name), nil, nil)
	}
	announce := announceBacklog(std, c)
	const short = "Delete queues with their messages and history"
	cmd := newDestructiveCommand(std, "rm NAME...", short, "delete", announce, remove)
	cmd.Long = "--if-empty needs no confirmation. " +
		"It keeps each queue that has a message, even one that is in flight or\n" +
		"delayed or in its history, and then exits with 6. It is refused for a queue with a partition\n" +
		"outside shard 0."
	ifEmpty := cmd.Flags().Bool("if-empty", false, "delete a queue only if it has no messages")
	removeAll := cmd.RunE
	cmd.RunE = action(func(cmd *cobra.Command, args []string) (err error) {
		if !*ifEmpty {
			return removeAll(cmd, args)
		}
		for _, name := range args {
			deleteIfEmpty := with(at(adminapi.DeleteQueue, name), "if_empty", "true")
			err = errors.Join(err, call(cmd.Context(), c, deleteIfEmpty, nil, nil))
		}
		return err
	})
	return cmd
}

func newQueuePurgeCommand(std streams, c *client) *cobra.Command {
	purge := func(cmd *cobra.Command, name string) error {
		return call(cmd.Context(), c, at(adminapi.PurgeQueue, name), nil, nil)
	}
	purgeHistory := func(cmd *cobra.Command, name string) error {
		return call(cmd.Context(), c, with(at(adminapi.PurgeQueue, name), "history", "true"), nil, nil)
	}
	const short = "Delete all messages in queues, and their history"
	cmd := newDestructiveCommand(std, "purge NAME...", short, "empty", announceBacklog(std, c), purge)
	history := cmd.Flags().Bool("history", false, "delete only the history, and keep the messages")
	purgeAll := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *history {
			return destructiveAction(std, "empty the history of", announceHistory(std, c), purgeHistory)(cmd, args)
		}
		return purgeAll(cmd, args)
	}
	return cmd
}

// warnOverridden prints a warning for each setting in which a queue differs from the configuration file.
func warnOverridden(std streams, q adminapi.Queue) {
	for _, key := range sortedKeys(q.Overridden) {
		outlook := "applies again at the next start, failover or reload; edit the file to keep this change"
		if queuesettings.Fixed(key, q.Kind == "fifo") {
			outlook = "cannot be applied to an existing queue"
		}
		printEscaped(std.err, "warning: the configuration file declares %s: %s, which %s\n",
			key, q.Overridden[key], outlook)
	}
}
