package messaging

import (
	"context"
	"fmt"
	"net/url"
	"strconv"
	"sync"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/printable"
)

// Admin API paths for topics.

// NewTopicCommand returns the command "broker topic".
func NewTopicCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "topic",
		Short: "Watch and publish to topics, and manage bindings and retained messages",
		Long: "A topic consists of levels separated by /, such as orders/eu/new. In a filter, + matches one level\n" +
			"and a trailing # matches all remaining levels. A queue that is bound to a filter receives a copy of\n" +
			"every message published to a matching topic.",
		Args: command.OnlyCommands,
		RunE: command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	cmd.AddCommand(
		newTopicBindingsCommand(std, c),
		newTopicBindCommand(std, c),
		newTopicUnbindCommand(c),
		newTopicPubCommand(std, c),
		newTopicWatchCommand(std, c),
		newTopicRetainedCommand(std, c),
		newTopicRemoveRetainedCommand(std, c),
	)
	return cmd
}

func newTopicBindingsCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "bindings [QUEUE]",
		Short: "List the bindings of one queue or of all queues",
		Args:  cobra.MaximumNArgs(1),
	}
	cmd.Long = "SNS subscriptions are not bindings; list them with 'broker sns ls'."
	out := command.AddOutput(cmd, std.Out, "table")
	list := command.AddListFlags(cmd, "filter or queue", "filter or queue")
	kind := cmd.Flags().String("kind", "",
		"list one `KIND`: queue (bindings of ordinary queues) or subscription (those of sessions)")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		query := url.Values{}
		if *kind != "" {
			query.Set("kind", *kind)
		}
		if len(args) == 1 {
			query.Set("queue", args[0])
		}
		all, err := command.FetchList(cmd.Context(), c, command.WithQuery(adminapi.ListBindings, query), list,
			func(p *adminapi.BindingList) ([]adminapi.Binding, string) { return p.Bindings, p.Next },
			func(b adminapi.Binding) string { return b.Queue + "\x00" + b.Filter })
		if err != nil {
			return err
		}
		t := command.Table{Header: []string{"FILTER", "QUEUE", "ORIGIN", "SELECTOR"}}
		var filters []string
		for _, b := range all {
			filters = append(filters, b.Filter)
			t.Add(b.Filter, b.Queue, b.Origin, command.Dash(b.Selector))
		}
		return out.Show(all, t, filters...)
	})
	return cmd
}

func newTopicBindCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "bind FILTER QUEUE",
		Short: "Bind a queue to a topic filter",
		Args:  cobra.ExactArgs(2),
	}
	var selector string
	cmd.Flags().StringVar(&selector, "selector", "", "JMS selector that messages must match, such as \"color = 'red'\"")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		req := adminapi.BindRequest{Filter: args[0], Queue: args[1], Selector: selector}
		var res adminapi.Binding
		err := command.Call(cmd.Context(), c, adminapi.CreateBinding, req, &res)
		command.Warn(std.Err, res.Warning)
		return err
	})
	return cmd
}

func newTopicUnbindCommand(c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "unbind FILTER QUEUE",
		Short: "Remove a binding, keeping the messages already in the queue",
		Args:  cobra.ExactArgs(2),
	}
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		query := url.Values{"filter": {args[0]}, "queue": {args[1]}}
		return command.Call(cmd.Context(), c, command.WithQuery(adminapi.DeleteBinding, query), nil, nil)
	})
	return cmd
}

func newTopicPubCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "pub TOPIC [BODY|-]",
		Short: "Publish a message to a topic",
		Long: "Reads the body like 'broker pub'. If the publish fails, no queue receives the message. Prints the\n" +
			"message IDs; -o table also shows how many queues received each message.\n" +
			"Warns of each message that reaches nobody or that a subscription misses; -o json lists the outcomes.\n" +
			"--admin also accepts a stomp:// address; see 'broker pub --help'.",
		Args: cobra.RangeArgs(1, 2),
	}
	out := command.AddOutput(cmd, std.Out, "name")
	var retain bool
	cmd.Flags().BoolVar(&retain, "retain", false, "store as the topic's retained message; an empty body removes it")
	var firstBatch sync.Once
	overSTOMP := &stompPublisher{client: c}
	addPub(cmd, std, overSTOMP, func(ctx context.Context, topic string, batch []adminapi.NewMessage) error {
		firstBatch.Do(func() { command.Warn(std.Err, match.TopicHint(topic)) })
		if command.IsSTOMP(c.Address) {
			return overSTOMP.publish(ctx, out, topicDestination(topic), batch, retain)
		}
		req := adminapi.TopicRequest{Topic: topic, Messages: batch, Retain: retain}
		var res adminapi.TopicResponse
		op := command.With(adminapi.PublishMessages, "routing", "true")
		if err := command.Call(ctx, c, op, req, &res); err != nil {
			return err
		}
		t := command.Table{Header: []string{"ID", "QUEUES", "REFUSED"}}
		var ids []string
		for i, m := range res.Messages {
			ids = append(ids, m.ID)
			queues := m.Queues
			if m.Routing != nil { // unlike Queues, Reached leaves out a queue that has dropped a duplicate
				queues = m.Routing.Reached
			}
			t.Add(m.ID, strconv.Itoa(queues), strconv.Itoa(m.Full+m.TooLarge))
			delayed := batch[i].Delay != nil && *batch[i].Delay > 0 // it is routed when its delay ends
			if text := describePublished(m, retain); text != "" && !delayed {
				command.PrintEscaped(std.Err, "message %s: %s\n", m.ID, text)
			}
		}
		return out.Show(res.Messages, t, ids...)
	})
	return cmd
}

func newTopicRetainedCommand(std command.Streams, c *command.Client) *cobra.Command {
	var limit int
	var after string
	cmd := &cobra.Command{
		Use:   "retained [FILTER]",
		Short: "Show the retained messages of the topics that match a filter",
		Long:  "Without a filter, shows all topics. Unlike the filter #, that includes those that start with $.",
		Args:  cobra.MaximumNArgs(1),
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.Flags().IntVar(&limit, "count", 10, "maximum number of messages to show, up to 100")
	cmd.Flags().StringVar(&after, "after", "", "continue the listing after this `TOPIC`")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		query := url.Values{"limit": {strconv.Itoa(limit)}, "after": {after}}
		if len(args) == 1 {
			query.Set("filter", args[0])
		}
		var page adminapi.RetainedList
		op := command.WithQuery(adminapi.ListRetainedMessages, query)
		if err := command.Call(cmd.Context(), c, op, nil, &page); err != nil {
			return err
		}
		command.Warn(std.Err, page.Warning)
		t := command.Table{Header: []string{"TOPIC", "ID", "AGE", "BODY"}}
		var topics []string
		for _, v := range page.Retained {
			topics = append(topics, v.Topic)
			t.Add(v.Topic, v.Message.ID, command.Age(v.Message.EnqueuedAt), oneLine(v.Message))
		}
		if page.Next != "" {
			command.PrintEscaped(std.Err,
				"more messages are available: use --after %s\n", printable.ShellWord(page.Next))
		}
		return out.Show(page, t, topics...)
	})
	return cmd
}

func newTopicRemoveRetainedCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rm-retained FILTER",
		Short: "Delete the retained messages of the topics that match a filter",
		Long: "Subscribers receive nothing. The messages are deleted in steps of up to 1,000, so an interrupted command\n" +
			"leaves the rest, and is safe to repeat.",
		Example: "  broker topic rm-retained 'lamps/#' --dry-run",
		Args:    cobra.ExactArgs(1),
	}
	yes := cmd.Flags().BoolP("yes", "y", false, "skip the confirmation prompt")
	dryRun := cmd.Flags().Bool("dry-run", false, "only count the messages")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		command.Warn(std.Err, match.TopicHint(args[0]))
		query := url.Values{"filter": {args[0]}}
		if *dryRun || !*yes {
			n, asOf, err := deleteRetained(cmd.Context(), c, url.Values{"filter": {args[0]}, "dry_run": {"true"}})
			if err != nil {
				return err
			}
			if *dryRun {
				command.PrintEscaped(std.Out, "Retained messages that would be deleted: %d\n", n)
				return nil
			}
			if n == 0 { // nothing was confirmed, so nothing that has arrived since may be deleted
				command.PrintEscaped(std.Out, "Retained messages deleted: 0\n")
				return nil
			}
			what := fmt.Sprintf("delete the retained messages that match %s (%d now)", args[0], n)
			if err := command.Confirm(std, what); err != nil {
				return err
			}
			if asOf != 0 { // an earlier release has none
				query.Set("as_of", strconv.FormatInt(asOf, 10))
			}
		}

		n, _, err := deleteRetained(cmd.Context(), c, query)
		if err == nil || n > 0 {
			command.PrintEscaped(std.Out, "Retained messages deleted: %d\n", n)
		}
		return err
	})
	return cmd
}

// deleteRetained deletes or counts all retained messages that a query selects. It returns their number so far, and for
// a dry run the value of the parameter as_of.
func deleteRetained(ctx context.Context, c *command.Client, query url.Values) (n int, asOf int64, err error) {
	for {
		var res adminapi.RetainedDeleted
		err := command.Call(ctx, c, command.WithQuery(adminapi.DeleteRetainedMessages, query), nil, &res)
		n += res.Deleted
		asOf = max(asOf, res.AsOf)
		if err != nil || res.Next == "" {
			return n, asOf, err
		}
		query.Set("after", res.Next)
	}
}
