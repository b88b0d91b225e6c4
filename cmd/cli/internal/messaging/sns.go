package messaging

import (
	"context"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/sns"
)

// NewSNSCommand returns the command "broker sns".
func NewSNSCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "sns",
		Short: "Manage SNS topics and their subscriptions",
		Args:  command.OnlyCommands,
		RunE:  command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	cmd.AddCommand(newSNSListCommand(std, c), newSNSCreateCommand(std, c), newSNSRemoveCommand(std, c),
		newSNSSubscribeCommand(std, c), newSNSUnsubscribeCommand(std, c), newSNSResumeCommand(std, c))
	return cmd
}

func newSNSListCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls [NAME]", Short: "List the SNS topics, or the subscriptions of one", Args: cobra.MaximumNArgs(1),
		Long: "The other commands know the SNS topic NAME as sns/NAME. Only HTTP and HTTPS subscriptions have a backlog.\n" +
			"Their counts include confirmation requests, and start at zero after a restart or failover.\n" +
			"A subscription gets only the messages that were published after SINCE. A URL is shown without its path and query.",
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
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
			command.Warn(std.Err, match.Name{Text: args[0]}.Hint())
			return errNoSNSTopic(args[0])
		}
		return showSNSSubscriptions(out, topics[0])
	})
	return cmd
}

func errNoSNSTopic(name string) error {
	return command.Failf(command.ExitNotFound,
		"SNS topic %q does not exist; list the topics with 'broker sns ls'", name)
}

func errSNSOff() error {
	return command.Failf(command.ExitNotFound, "SNS is turned off; set sns.enabled to true, and restart the broker")
}

func fetchSNSTopics(ctx context.Context, c *command.Client, query url.Values) ([]sns.TopicStatus, error) {
	all := []sns.TopicStatus{}
	for {
		var page sns.TopicList
		op := command.WithQuery(adminapi.PluginStatus[sns.TopicList]("sns", "topics"), query)
		err := command.Call(ctx, c, op, nil, &page)
		if command.HasExitCode(err, command.ExitNotFound) {
			return nil, errSNSOff()
		}
		all = append(all, page.Topics...)
		if err != nil || page.Next == "" {
			return all, err
		}
		query.Set("after", page.Next)
	}
}

func showSNSTopics(out *command.Output, topics []sns.TopicStatus) error {
	t := command.Table{Header: []string{"NAME", "SUBSCRIPTIONS", "ARN"}}
	var names []string
	for _, topic := range topics {
		names = append(names, topic.Name)
		t.Add(topic.Name, strconv.Itoa(len(topic.Subscriptions)), topic.ARN)
	}
	return out.Show(topics, t, names...)
}

func showSNSSubscriptions(out *command.Output, topic sns.TopicStatus) error {
	t := command.Table{Header: []string{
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
		if s.Paused != "" {
			s.State = "paused"
		}
		if !s.ConfirmedAt.IsZero() {
			since = s.ConfirmedAt.Format(time.RFC3339)
		}
		if s.Raw {
			format = "raw"
		}
		if strings.HasPrefix(s.Protocol, "http") {
			backlog = command.Count(s.Backlog)
			delivered = command.Count(s.Delivered)
			failed = command.Count(s.Failed)
		}
		if filter != "" && s.FilterPolicyScope != "" {
			filter = "body: " + filter
		}
		if s.LastError != "" {
			lastError = command.Age(s.LastErrorAt) + " ago: " + s.LastError
		}
		endpoints = append(endpoints, s.Endpoint)
		t.Add(s.Protocol, s.Endpoint, s.State, since, format, command.Dash(s.DeadLetterQueue),
			backlog, delivered, failed, command.Dash(filter), lastError)
	}
	return out.Show(topic, t, endpoints...)
}
