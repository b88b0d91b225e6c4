package messaging

import (
	"net/http"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/sns"
)

func newSNSResumeCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "resume {TOPIC ENDPOINT|ID | --user NAME}", Short: "Adopt paused webhooks, which then run again",
		Long: "A webhook pauses when the user or operator who subscribed it loses access. You become its operator, and\n" +
			"it gets the messages that have waited. Name the endpoint as 'broker sns ls TOPIC' shows it.",
		Example: "  broker sns resume --user eve\n  broker sns resume orders https://hooks.example.org",
		Args:    cobra.MaximumNArgs(2),
	}
	user := cmd.Flags().String("user", "", "resume all paused webhooks of the user or operator `NAME`")
	resume := func(cmd *cobra.Command, topic string, sub sns.SubscriptionStatus) error {
		post := snsChange[struct{}, adminapi.None](http.MethodPost, topic, "/subscriptions/"+sub.ID+"/resume")
		if err := command.Call(cmd.Context(), c, post, struct{}{}, nil); err != nil {
			return err
		}
		command.PrintEscaped(std.Err, "resumed the webhook %s of SNS topic %s\n", sub.Endpoint, topic)
		return nil
	}
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		query := url.Values{}
		switch {
		case *user == "" && len(args) == 2:
			query.Set("name", strings.TrimPrefix(args[0], "sns/"))
		case *user == "" || len(args) > 0:
			return command.Failf(command.ExitUsage, "give either a topic and an endpoint, or --user")
		}
		topics, err := fetchSNSTopics(cmd.Context(), c, query)
		if err != nil {
			return err
		}
		if *user == "" {
			sub, err := findSNSSubscription(topics, args[0], args[1])
			if err != nil {
				return err
			}
			return resume(cmd, args[0], sub)
		}

		found := false
		for _, topic := range topics {
			for _, sub := range topic.Subscriptions {
				if !isPausedFor(sub, *user) {
					continue
				}
				found = true
				if err := resume(cmd, topic.Name, sub); err != nil {
					return err
				}
			}
		}
		if !found {
			return command.Failf(command.ExitNotFound, "user %q has no paused webhooks", *user)
		}
		return nil
	})
	return cmd
}

// isPausedFor reports whether a webhook is paused, and a present or former user with the given name has subscribed it.
func isPausedFor(sub sns.SubscriptionStatus, user string) bool {
	author := sub.User + sub.Operator // at most one is set
	former := access.User{Name: user}.Retire().Name
	return sub.Paused != "" && (author == user || author == former)
}
