package access

import (
	"bytes"
	"cmp"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/textfile"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// NewACLCommand returns the command "broker acl".
func NewACLCommand(std command.Streams, list []plugins.Plugin) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "acl",
		Short: "List, change and test permissions",
		Long:  "A NAME is user:NAME, user:*, group:NAME, anonymous or pattern. A RULE is a line of an ACL file.",
		Example: "  broker acl add user:worker 'queue readwrite orders*' 'topic write replies/#'\n" +
			"  broker acl set group:staff 'queue all *' --member ann --member bob",
		Args: command.OnlyCommands,
		RunE: command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	cmd.AddCommand(
		newDefinitionListCommand(std, c, adminapi.ListPermissions,
			[]string{"NAME", "SOURCE", "MEMBERS", "RULES"},
			func(p *adminapi.PermissionList) ([]adminapi.Permission, string) { return p.Permissions, p.Next },
			func(p adminapi.Permission) []string {
				members := cmp.Or(strings.Join(p.Members, ","), "-")
				return []string{p.Name, sourceText(p.Source), members, strings.Join(p.Rules, "; ")}
			}),
		newACLEditCommand(std, c, "add", "Add rules to a user or group, or members to a group"),
		newACLEditCommand(std, c, "set", "Replace all rules and members of a user or group"),
		newDefinitionRemoveCommand(std, c, adminapi.DeletePermission,
			"the permissions of", "Remove all rules and members of a user or group"),
		newACLTestCommand(std, c, list))
	return cmd
}

func newACLEditCommand(std command.Streams, c *command.Client, verb, short string) *cobra.Command {
	cmd := &cobra.Command{Use: verb + " NAME [RULE...]", Short: short, Args: cobra.MinimumNArgs(1)}
	members := cmd.Flags().StringArray("member", nil, "`USER` who belongs to the group; repeatable")
	command.AddDiscardFlag(cmd)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if len(args) == 1 && len(*members) == 0 {
			return command.Failf(command.ExitUsage, "give a rule, such as 'queue read orders', or --member")
		}
		save := func(condition url.Values, p adminapi.Permission) error {
			p.Rules = appendMissing(p.Rules, args[1:])
			p.Members = appendMissing(p.Members, *members)
			put := command.WithQuery(command.At(adminapi.PutPermission, args[0]), condition)
			return changeDefinition(cmd, std, c, put, p, "saved the permissions of "+args[0])
		}
		if verb == "add" {
			return editDefinition(cmd.Context(), c, command.At(adminapi.GetPermission, args[0]), save)
		}
		return save(nil, adminapi.Permission{})
	})
	return cmd
}

func appendMissing(list, more []string) []string {
	for _, s := range more {
		if !slices.Contains(list, s) {
			list = append(list, s)
		}
	}
	return list
}

func newACLTestCommand(std command.Streams, c *command.Client, list []plugins.Plugin) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "test {read|write|manage topic|queue NAME | bridge}",
		Short: "Show whether the ACL allows an operation, and which rules decide",
		Long: "Tests the permissions in effect on a running broker or, with --acl-file or --config, only a file.\n" +
			"Write topics in MQTT syntax, such as home/#. Exits with status 5 if the operation is denied.",
		Example: `  broker acl test --user ann read topic 'home/#'
  broker acl test --config broker.yaml --user worker manage queue orders
  broker acl test --acl-file acl --user site-eu bridge`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 && args[0] == "bridge" {
				return nil
			}
			return cobra.ExactArgs(3)(cmd, args)
		},
	}
	var test adminapi.AccessTest
	path := cmd.Flags().String("acl-file", "", "test this ACL `FILE` instead of a running broker")
	config := cmd.Flags().StringP("config", "c", "", "test the acl_file of this configuration `FILE`")
	cmd.Flags().StringVar(&test.User, "user", "", "user `NAME` (default: an anonymous client)")
	cmd.Flags().StringVar(&test.ClientID, "client-id", "", "client `ID`, for rules with %c")
	cmd.Flags().StringArrayVar(&test.Groups, "group", nil,
		"`GROUP` that an authenticator assigns to the user; repeatable")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) (err error) {
		test.Permission = args[0]
		operation := "act as a bridge"
		if len(args) == 3 {
			test.Resource = args[1]
			test.Name = args[2]
			operation = fmt.Sprintf("%s %s %q", args[0], args[1], args[2])
		}
		var decision adminapi.AccessDecision
		if *path+*config == "" {
			err = command.Call(cmd.Context(), c, adminapi.TestPermission, test, &decision)
		} else if decision, err = testACLFile(test, *path, *config, list); err != nil {
			err = command.Fail(command.ExitUsage, err)
		}
		if command.HasExitCode(err, command.ExitCannotConnect) {
			return fmt.Errorf("%w; to test a file instead, use --acl-file or --config", err)
		} else if err != nil {
			return err
		}
		printDecision(std, decision)
		if len(decision.Warnings) > 0 {
			operation += ", but see the warning above"
		}
		if !decision.Allowed {
			return command.Failf(command.ExitUnauthorized, "user %q may not %s", test.User, operation)
		}
		return nil
	})
	return cmd
}

// testACLFile tests the file at path or, if that is empty, the acl_file of the configuration.
func testACLFile(
	test adminapi.AccessTest, path, config string, list []plugins.Plugin,
) (d adminapi.AccessDecision, err error) {
	if path == "" {
		loaded, err := configs.Load(configs.Sources{File: config, Environ: os.Environ()}, pluginhost.Sections(list)...)
		if err != nil {
			return d, err
		}
		if path = loaded.Config.ACLFile; path == "" {
			return d, fmt.Errorf("no ACL file is configured in %s", config)
		}
	}
	text, err := textfile.Read(path, textfile.MaxBytes)
	if err != nil {
		return d, err
	}
	policy, err := access.Parse(bytes.NewReader(text))
	if err != nil {
		return d, fmt.Errorf("%s: %w", path, err)
	}
	lines := strings.Split(string(text), "\n")
	d, err = test.Decide(policy, func(n int) adminapi.Permission {
		return adminapi.Permission{Name: fmt.Sprint(path, ":", n), Rules: []string{strings.TrimSpace(lines[n-1])}}
	})
	d.Warnings = append(d.Warnings, test.RuleHints(lines)...)
	return d, err
}

func printDecision(std command.Streams, d adminapi.AccessDecision) {
	verdict := "denied"
	switch {
	case d.Filtered:
		verdict = "allowed, but only some topics are delivered"
	case d.Allowed:
		verdict = "allowed"
	}
	if d.Reason != "" {
		verdict += ": " + d.Reason
	}
	command.PrintEscaped(std.Out, "%s\n", verdict)
	for _, p := range d.Deciding {
		if p.Source != nil {
			p.Name += " from " + sourceText(p.Source)
		}
		command.PrintEscaped(std.Out, "%s: %s\n", p.Name, strings.Join(p.Rules, "; "))
	}
	command.Warn(std.Err, d.Warnings...)
}
