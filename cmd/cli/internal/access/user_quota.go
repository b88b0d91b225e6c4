package access

import (
	"errors"
	"net/url"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/deliveryrate"
)

func newQuotaCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "quota",
		Short:   "List and change the limits of users",
		Long:    "The name * stands for the defaults of all users.",
		Example: "  broker user quota set lamp-7 --connections 2 --publish-rate 10",
		Args:    command.OnlyCommands,
		RunE:    command.Action(command.NeedSubcommand),
	}
	header := []string{
		"NAME", "CONNECTIONS", "QUEUES", "SUBSCRIPTIONS", "RETAINED-SIZE", "PUBLISH-RATE", "FANOUT", "SOURCE",
	}
	cmd.AddCommand(
		newDefinitionListCommand(std, c, adminapi.ListQuotas,
			header, func(p *adminapi.QuotaList) ([]adminapi.Quota, string) { return p.Quotas, p.Next }, quotaRow),
		newQuotaSetCommand(std, c),
		newDefinitionRemoveCommand(std, c, adminapi.DeleteQuota,
			"the quota of", "Remove a user's limits, so that the defaults apply"))
	return cmd
}

func quotaRow(q adminapi.Quota) []string {
	text := func(limit *adminapi.Limit, format func(int64) string) string {
		switch {
		case limit == nil:
			return "default"
		case *limit == 0:
			return "unlimited"
		}
		return format(int64(*limit))
	}
	count := func(n int64) string { return strconv.FormatInt(n, 10) }
	return []string{
		q.Name, text(q.Connections, count), text(q.Queues, count), text(q.Subscriptions, count),
		text((*adminapi.Limit)(q.RetainedSize), configs.SizeText), text(q.PublishRate, count),
		text(q.Fanout, count), sourceText(q.Source),
	}
}

func newQuotaSetCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change some of a user's limits",
		Long:  "Each LIMIT is a number, unlimited or default.",
		Args:  cobra.ExactArgs(1),
	}
	given := map[string]*int64{}
	add := func(flag, key, help string, parse func(string) (int64, error)) {
		cmd.Flags().Func(flag, "`LIMIT` on "+help, func(text string) (err error) {
			given[key] = new(int64)
			if text == "default" {
				given[key] = nil
			} else if text != "unlimited" {
				*given[key], err = parse(text)
			}
			return err
		})
	}
	count := func(text string) (int64, error) {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return 0, errors.New("use a whole number without a unit, unlimited or default")
		}
		return n, nil
	}
	add("connections", "connections", "open connections", count)
	add("queues", "queues", "the queues that the user has created", count)
	add("subscriptions", "subscriptions", "subscriptions, including offline ones", count)
	add("retained-size", "retained_size", "the size of retained messages, such as 64MiB", configs.ParseSize)
	add("publish-rate", "publish_rate", "messages per second", func(text string) (int64, error) {
		n, err := deliveryrate.PerSecond(text)
		return int64(n), err
	})
	add("fanout", "fanout", "the work that the user's subscriptions add to a publish", count)
	cmd.MarkFlagsOneRequired("connections", "queues", "subscriptions", "retained-size", "publish-rate", "fanout")
	command.AddDiscardFlag(cmd)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		// Edit the quota as a map, which keeps the limits that only a newer broker knows.
		get := adminapi.Operation[adminapi.None, map[string]any](command.At(adminapi.GetQuota, args[0]))
		put := adminapi.Operation[map[string]any, adminapi.Applied](command.At(adminapi.PutQuota, args[0]))
		return editDefinition(cmd.Context(), c, get, func(condition url.Values, quota map[string]any) error {
			for key, limit := range given {
				quota[key] = limit
			}
			return changeDefinition(cmd, std, c, command.WithQuery(put, condition), quota,
				"saved the quota of "+args[0])
		})
	})
	return cmd
}
