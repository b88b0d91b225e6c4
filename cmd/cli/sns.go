package cli

import (
	"context"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/sns"
)

func newSNSCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "sns",
		Short: "Manage SNS topics and their subscriptions",
		Args:  onlyCommands,
		RunE:  action(needSubcommand),
	}
	c := addClient(cmd)
	cmd.AddCommand(newSNSListCommand(std, c), newSNSCreateCommand(std, c), newSNSRemoveCommand(std, c),
		newSNSSubscribeCommand(std, c), newSNSUnsubscribeCommand(std, c))
	return cmd
}

func newSNSListCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls [NAME]", Short: "List the SNS topics, or the subscriptions of one", Args: cobra.MaximumNArgs(1),
		Long: "The other commands know the SNS topic NAME as sns/NAME. Only HTTP and HTTPS subscriptions have a backlog.\n" +
			"Their counts include confirmation requests, and start at zero after a restart or failover.\n" +
			"A subscription gets only the messages that were published after SINCE. A URL is shown without its path and query.",
	}
	out := addOutput(cmd, std.out, "table")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		query := url.Values{}
		if len(args) == 1 {
			query.Set("name", strings.TrimPrefix(args[0], "sns/"))
		}
		topics, err := fetchSNSTopics(cmd.Context(), c, query)
		switch {
		case err != nil:
			return err
		case query.Get("name") == "":
			return showSNSTopics(out, topics)
		case len(topics) == 0:
			warn(std.err, match.Name{Text: args[0]}.Hint())
			return errNoSNSTopic(args[0])
		}
		return showSNSSubscriptions(out, topics[0])
	})
	return cmd
}

func errNoSNSTopic(name string) error {
	return failf(exitNotFound, "SNS topic %q does not exist; list the topics with 'broker sns ls'", name)
}

func errSNSOff() error {
	return failf(exitNotFound, "SNS is turned off; set sns.enabled to true, and restart the broker")
}

func fetchSNSTopics(ctx context.Context, c *client, query url.Values) ([]sns.TopicStatus, error) {
	all := []sns.TopicStatus{}
	for {
		var page sns.TopicList
		err := call(ctx, c, withQuery(adminapi.PluginStatus[sns.TopicList]("sns", "topics"), query), nil, &page)
		if hasExitCode(err, exitNotFound) {
			return nil, errSNSOff()
		}
		all = append(all, page.Topics...)
		if err != nil || page.Next == "" {
			return all, err
		}
		query.Set("after", page.Next)
	}
}

func showSNSTopics(out *output, topics []sns.TopicStatus) error {
	t := table{header: []string{"NAME", "SUBSCRIPTIONS", "ARN"}}
	var names []string
	for _, topic := range topics {
		names = append(names, topic.Name)
		t.add(topic.Name, strconv.Itoa(len(topic.Subscriptions)), topic.ARN)
	}
	return out.show(topics, t, names...)
}

func showSNSSubscriptions(out *output, topic sns.TopicStatus) error {
	t := table{header: []string{
		"PROTOCOL", "ENDPOINT", "STATE", "SINCE", "FORMAT", "DEAD-LETTER-QUEUE", "BACKLOG",
		"DELIVERED", "FAILED", "FILTER", "LAST-ERROR",
	}}
	var endpoints []string
	for _, s := range topic.Subscriptions {
		since := "-"
		format := "envelope"
		backlog := "-"
		delivered := "-"
		failed := "-"
		lastError := "-"
		filter := strings.Join(strings.Fields(s.FilterPolicy), " ")
		if s.QueueMissing {
			s.State = "queue missing"
		}
		if !s.ConfirmedAt.IsZero() {
			since = s.ConfirmedAt.Format(time.RFC3339)
		}
		if s.Raw {
			format = "raw"
		}
		if strings.HasPrefix(s.Protocol, "http") {
			backlog = count(s.Backlog)
			delivered = count(s.Delivered)
			failed = count(s.Failed)
		}
		if filter != "" && s.FilterPolicyScope != "" {
			filter = "body: " + filter
		}
		if s.LastError != "" {
			lastError = age(s.LastErrorAt) + " ago: " + s.LastError
		}
		endpoints = append(endpoints, s.Endpoint)
		t.add(s.Protocol, s.Endpoint, s.State, since, format, dash(s.DeadLetterQueue),
			backlog, delivered, failed, dash(filter), lastError)
	}
	return out.show(topic, t, endpoints...)
}
