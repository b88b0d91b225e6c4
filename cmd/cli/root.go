package cli

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/broker/cmd/cli/internal/access"
	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/messaging"
	"github.com/leasemq/broker/cmd/cli/internal/operate"
	"github.com/leasemq/broker/cmd/cli/internal/serve"
	"github.com/leasemq/broker/cmd/cli/internal/setup"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/plugins"
)

// newRootCommand builds the command tree. Running "broker" without a subcommand is the same as "broker serve".
func newRootCommand(std command.Streams, list []plugins.Plugin) *cobra.Command {
	settings := serve.NewSettingFlags(list)
	b := thisBuild()
	current := serve.Release{Version: b.Version, Revision: b.Revision}
	root := serve.NewCommand(std, "broker", settings, current)
	root.Short = "LeaseMQ is a durable message broker that serves the same queues over several protocols"
	root.Long = "" // the description of "serve" would make the help too long
	root.Example = `  broker --memory    # run a node without storing anything on disk; then, in another terminal:
  broker queue create orders && broker pub orders hello && broker receive orders`
	root.SilenceErrors = true
	root.SilenceUsage = true
	root.Args = command.OnlyCommands
	root.Version = b.Version
	root.SetHelpFunc(printHelp)
	root.SetUsageFunc(printUsage)
	root.SetFlagErrorFunc(suggestFlag)
	group := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title})
		for _, cmd := range commands {
			cmd.GroupID = title
			root.AddCommand(cmd)
		}
	}
	group("Server commands",
		setup.NewInitCommand(std, list),
		setup.NewCertCommand(std),
		operate.NewStatusCommand(std),
		serve.NewCommand(std, "serve", settings, current),
		serve.NewConfigCommand(std, settings),
		operate.NewReloadCommand(std),
		access.NewUserCommand(std, settings),
		access.NewACLCommand(std, list),
		access.NewDefinitionsCommand(std, settings),
		operate.NewBackupCommand(std),
		operate.NewRestoreCommand(std),
		operate.NewStoreCommand(std),
		operate.NewClusterCommand(std, list),
		operate.NewShardCommand(std),
		operate.NewClockCommand(std),
	)
	group("Messaging commands",
		messaging.NewQueueCommand(std),
		messaging.NewTopicCommand(std),
		access.NewPolicyCommand(std),
		messaging.NewPubCommand(std),
		messaging.NewReceiveCommand(std),
		messaging.NewTaskCommand(std),
		messaging.NewScheduleCommand(std),
		messaging.NewSNSCommand(std),
		messaging.NewConnectionCommand(std),
		messaging.NewSessionCommand(std),
		messaging.NewBridgeCommand(std),
	)
	group(otherCommands, messaging.NewFaultCommand(std), serve.NewHealthCommand(std, settings), newVersionCommand(std))
	root.SetCompletionCommandGroupID(otherCommands)
	root.AddCommand(newConnectingTopic())
	addAliases(root)
	command.TightenFlags(root)
	return root
}

// printHelp prints a command's description and usage. SetHelpTemplate would link in text/template, whose use of
// reflection keeps every exported method in the binary.
func printHelp(cmd *cobra.Command, _ []string) {
	text := cmd.Short + ".\n\n"
	if cmd.Long != "" {
		text += strings.TrimRight(cmd.Long, " \t\n") + "\n\n"
	}
	if cmd.IsAdditionalHelpTopicCommand() {
		fmt.Fprintln(cmd.OutOrStdout(), strings.TrimSpace(text))
		return
	}
	fmt.Fprint(cmd.OutOrStdout(), text+cmd.UsageString())
}

// addAliases gives the commands below cmd the names that other tools use for them.
func addAliases(cmd *cobra.Command) {
	aliases := map[string][]string{
		"ls": {"list"}, "rm": {"delete", "remove"}, "show": {"describe", "get", "info"}, "set": {"update"},
		"pub": {"publish", "send"}, "rm-message": {"delete-message"},
		"queue": {"queues"}, "topic": {"topics"}, "connection": {"connections"}, "session": {"sessions"},
		"backup": {"backups"}, "shard": {"shards"}, "user": {"users"}, "bridge": {"bridges"}, "task": {"tasks"},
		"policy": {"policies"}, "acl": {"permission", "permissions"}, "key": {"keys"}, "quota": {"quotas"},
		"schedule": {"schedules"},
	}
	for _, sub := range cmd.Commands() {
		sub.Aliases = append(sub.Aliases, aliases[sub.Name()]...)
		addAliases(sub)
	}
}

// maxListedFlags limits the number of flags that one error message names.
const maxListedFlags = 12

var unknownFlagPattern = regexp.MustCompile(`^unknown flag: --([^\s=]+)`)

// suggestFlag adds the likely alternatives to cobra's unknown-flag error.
func suggestFlag(cmd *cobra.Command, err error) error {
	if args := cmd.Flags().Args(); cmd.HasSubCommands() && len(args) > 0 {
		return command.OnlyCommands(cmd, args) // the flag follows an unknown command
	}
	found := unknownFlagPattern.FindStringSubmatch(err.Error())
	if found == nil {
		return err
	}
	var names []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			names = append(names, f.Name)
		}
	})
	if slices.Contains([]string{"port", "host", "bind", "address"}, found[1]) {
		if slices.Contains(names, "sqs-listen") {
			return fmt.Errorf("%w; each protocol has its own address: use, for example, --sqs-listen 127.0.0.1:9000",
				err)
		}
		if slices.Contains(names, "admin") {
			return fmt.Errorf("%w; use --admin with the broker's address, such as http://127.0.0.1:9325", err)
		}
	}
	if near := configs.Nearest(found[1], names); near != "" {
		return fmt.Errorf("%w; did you mean --%s?", err, near)
	}
	if len(names) <= maxListedFlags {
		return fmt.Errorf("%w; available flags: --%s", err, strings.Join(names, ", --"))
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.Contains(name, found[1]) })
	if len(names) == 0 || len(names) > maxListedFlags {
		return err // the caller adds a reference to --help
	}
	return fmt.Errorf("%w; similar flags: --%s", err, strings.Join(names, ", --"))
}
