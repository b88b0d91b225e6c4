package access

import (
	"cmp"
	"maps"
	"net/url"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// NewPolicyCommand returns the command "broker policy".
func NewPolicyCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "policy",
		Short:   "Give settings to all queues that match a pattern",
		Example: "  broker policy set orders --match 'orders.>' --retention 14d\n  broker policy ls",
		Args:    command.OnlyCommands,
		RunE:    command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	list := newDefinitionListCommand(std, c, adminapi.ListPolicies,
		[]string{"NAME", "ORDER", "MATCH", "APPLY-TO", "SOURCE", "SETTINGS"},
		func(p *adminapi.PolicyList) ([]adminapi.Policy, string) { return p.Policies, p.Next }, policyRow)
	remove := newDefinitionRemoveCommand(std, c, adminapi.DeletePolicy,
		"policy", "Remove a policy")
	cmd.AddCommand(list, newPolicySetCommand(std, c), remove)
	return cmd
}

func policyRow(p adminapi.Policy) []string {
	var settings []string
	for _, f := range configs.QueueFields() {
		if entries, ok := p.Settings[f.Key].(map[string]string); ok {
			for _, name := range command.SortedKeys(entries) {
				settings = append(settings, f.Key+"="+name+"="+entries[name])
			}
		} else if value, ok := p.Settings[f.Key]; ok {
			settings = append(settings, f.Key+"="+f.Format(value))
		}
	}
	applyTo := cmp.Or(strings.Join(p.ApplyTo, ","), "all")
	return []string{p.Name, strconv.Itoa(p.Order), p.Match, applyTo, sourceText(p.Source), strings.Join(settings, " ")}
}

func newPolicySetCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Add a policy, or change some of its settings",
		Args:  cobra.ExactArgs(1),
	}
	settings := command.AddQueueFlags(cmd)
	flags := cmd.Flags()
	command.AddDiscardFlag(cmd)
	match := flags.String("match", "", "`PATTERN` of the queues or topics; required for a new policy")
	applyTo := flags.StringSlice("apply-to", nil,
		"all, or a `LIST` of: queues, standard, auto-created, topics, durable, non-durable, temporary")
	order := flags.Int("order", 0,
		"precedence: of the policies that have a setting, the one with the lowest `NUMBER` wins")
	unset := flags.StringSlice("unset", nil,
		"remove a `LIST` of settings from the policy, such as retention,dead_letter")
	save := func(condition url.Values, p adminapi.Policy) error {
		name := flags.Arg(0)
		p.Match = cmp.Or(*match, p.Match)
		if p.Match == "" {
			return command.Failf(command.ExitUsage,
				"policy %q does not exist; to add it, give its pattern with --match", name)
		}
		if flags.Changed("apply-to") {
			p.ApplyTo = *applyTo
		}
		if flags.Changed("order") {
			p.Order = *order
		}
		for _, setting := range *unset {
			before := len(p.Settings)
			maps.DeleteFunc(p.Settings, func(key string, _ any) bool { return strings.HasPrefix(key+".", setting+".") })
			if len(p.Settings) == before {
				return command.Failf(command.ExitUsage,
					"--unset: the policy does not set %q; see 'broker policy ls'", setting)
			}
		}
		if p.Settings == nil {
			p.Settings = adminapi.Settings{}
		}
		maps.Copy(p.Settings, settings)
		put := command.WithQuery(command.At(adminapi.PutPolicy, name), condition)
		return changeDefinition(cmd, std, c, put, p, "saved policy "+name)
	}
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		return editDefinition(cmd.Context(), c, command.At(adminapi.GetPolicy, args[0]), save)
	})
	return cmd
}
