package messaging

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/sns"
)

// snsChange returns an operation on an SNS topic, or on the path below it.
func snsChange[In, Out any](method, topic, below string) adminapi.Operation[In, Out] {
	return command.At(adminapi.PluginChange[In, Out](method, "sns", "topics/{topic}"+below),
		strings.TrimPrefix(topic, "sns/"))
}

func newSNSCreateCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create an SNS topic", Args: cobra.ExactArgs(1),
		Long: "A name that ends in .fifo makes a FIFO topic.",
	}
	var req sns.TopicRequest
	f := cmd.Flags()
	f.BoolVar(&req.ContentDedup, "content-dedup", false, "deduplicate the messages of a FIFO topic by their body")
	f.IntVar(&req.MaxMessageBytes, "max-message-bytes", 0, "size limit of a message, up to 1048576 (default: 262144)")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		put := snsChange[sns.TopicRequest, adminapi.None](http.MethodPut, args[0], "")
		switch err := command.Call(cmd.Context(), c, command.With(put, "if_version", "0"), req, nil); {
		case command.HasExitCode(err, command.ExitConflict):
			return command.Failf(command.ExitConflict, "SNS topic %q already exists", args[0])
		case command.HasExitCode(err, command.ExitNotFound):
			return errSNSOff()
		case err != nil:
			return err
		}
		command.PrintEscaped(std.Err, "created SNS topic %s\n", args[0])
		return nil
	})
	return cmd
}

func newSNSRemoveCommand(std command.Streams, c *command.Client) *cobra.Command {
	conditions := map[string]url.Values{} // by topic; they keep the removal from taking more than was announced
	announce := func(cmd *cobra.Command, name string) error {
		topics, err := fetchSNSTopics(cmd.Context(), c, url.Values{"name": {strings.TrimPrefix(name, "sns/")}})
		if err != nil {
			return err
		}
		if len(topics) != 1 {
			return errNoSNSTopic(name)
		}
		var backlog int64
		for _, sub := range topics[0].Subscriptions {
			backlog += sub.Backlog
		}
		command.PrintEscaped(std.Err, "%s: its subscriptions (%d now) would be removed, with %s waiting for HTTP endpoints\n",
			name, topics[0].SubscriptionCount, command.MessagesText(backlog, false))
		if version := topics[0].SubscriptionsVersion; version != 0 { // an earlier release has none
			conditions[name] = url.Values{"if_subscriptions": {fmt.Sprint(version)}}
		}
		return nil
	}
	remove := func(cmd *cobra.Command, name string) error {
		op := snsChange[adminapi.None, adminapi.None](http.MethodDelete, name, "")
		err := command.Call(cmd.Context(), c, command.WithQuery(op, conditions[name]), nil, nil)
		if err == nil {
			command.PrintEscaped(std.Err, "removed SNS topic %s\n", name)
		}
		return err
	}
	const short = "Remove SNS topics, their subscriptions and the messages that wait for HTTP endpoints"
	return command.NewDestructiveCommand(std,
		"rm NAME...", short, "remove the SNS topic and all subscriptions of", announce, remove)
}

func newSNSSubscribeCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "subscribe TOPIC QUEUE|URL", Short: "Subscribe a queue or an HTTP endpoint to an SNS topic",
		Long: "The queue is not created. The host of a URL must be in sns.allowed_endpoints, and the endpoint must\n" +
			"confirm the subscription. Repeat the command to send it a new confirmation request.",
		Example: `  broker sns subscribe orders billing --raw --filter-policy '{"country": ["DE"]}'`,
		Args:    cobra.ExactArgs(2),
	}
	var req sns.SubscriptionRequest
	f := cmd.Flags()
	f.BoolVar(&req.Raw, "raw", false, "deliver the bare message instead of the JSON envelope")
	f.StringVar(&req.FilterPolicy, "filter-policy", "", "deliver only the messages that match this `JSON` policy")
	f.StringVar(&req.FilterPolicyScope, "filter-policy-scope", "",
		"`SCOPE` of the filter policy: MessageAttributes (default) or MessageBody")
	f.StringVar(&req.DeadLetterQueue, "dead-letter-queue", "", "`QUEUE` for the messages that cannot be delivered")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if strings.Contains(args[1], "://") {
			req.URL = args[1]
		} else {
			req.Queue = args[1]
		}
		var sub sns.SubscriptionStatus
		post := snsChange[sns.SubscriptionRequest, sns.SubscriptionStatus](http.MethodPost, args[0], "/subscriptions")
		if err := command.Call(cmd.Context(), c, post, req, &sub); err != nil {
			return err
		}
		command.PrintEscaped(std.Err, "subscribed %s to SNS topic %s as %s\n", sub.Endpoint, args[0], sub.ID)
		if sub.QueueMissing {
			command.Warn(std.Err, fmt.Sprintf("the queue %q does not exist, so it gets no messages", sub.Endpoint))
		} else if sub.State == "pending" {
			command.Warn(std.Err, "the endpoint gets no messages until it confirms the subscription")
		}
		return nil
	})
	return cmd
}

func newSNSUnsubscribeCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "unsubscribe TOPIC ENDPOINT|ID", Short: "Remove a subscription of an SNS topic", Args: cobra.ExactArgs(2),
		Long: "Name the endpoint as 'broker sns ls TOPIC' shows it: a queue, or a URL without its path. With -o json, that\n" +
			"command also shows the IDs. A queue keeps its messages; those that wait for an HTTP endpoint are deleted.",
	}
	yes := command.AddDiscardFlag(cmd)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		topics, err := fetchSNSTopics(cmd.Context(), c, url.Values{"name": {strings.TrimPrefix(args[0], "sns/")}})
		if err != nil {
			return err
		}
		sub, err := findSNSSubscription(topics, args[0], args[1])
		if err == nil && sub.Backlog > 0 && !*yes {
			err = command.Confirm(std, fmt.Sprintf("delete the backlog of %s, which is %d", sub.Endpoint, sub.Backlog))
		}
		if err != nil {
			return err
		}
		remove := snsChange[adminapi.None, adminapi.None](http.MethodDelete, args[0], "/subscriptions/"+sub.ID)
		if err := command.Call(cmd.Context(), c, remove, nil, nil); err != nil {
			return err
		}
		command.PrintEscaped(std.Err, "unsubscribed %s from SNS topic %s\n", sub.Endpoint, args[0])
		return nil
	})
	return cmd
}

// findSNSSubscription returns the only subscription of a topic that has the given endpoint or ID.
func findSNSSubscription(topics []sns.TopicStatus, topic, wanted string) (found sns.SubscriptionStatus, _ error) {
	if len(topics) == 0 || topic == "" {
		return found, errNoSNSTopic(topic)
	}
	var ids []string
	for _, sub := range topics[0].Subscriptions {
		if sub.Endpoint == wanted || sub.ID == wanted {
			found = sub
			ids = append(ids, sub.ID)
		}
	}
	switch {
	case len(ids) == 0:
		return found, command.Failf(command.ExitNotFound, "SNS topic %q has no such subscription; "+
			"give the endpoint as 'broker sns ls TOPIC' shows it, which is without the path of a URL", topic)
	case len(ids) > 1:
		return found, command.Failf(command.ExitUsage,
			"several subscriptions match; give one of the IDs %s", strings.Join(ids, ", "))
	}
	return found, nil
}
