package cli

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/plugins"
)

// newRootCommand builds the command tree. Running "broker" without a subcommand is the same as "broker serve".
func newRootCommand(std streams, list []plugins.Plugin) *cobra.Command {
	settings := newSettingFlags(list)
	b := thisBuild()
	current := release{version: b.Version, revision: b.Revision}
	root := newServeCommand(std, "broker", settings, current)
	root.Short = "LeaseMQ is a durable message broker that serves the same queues over several protocols"
	root.Long = "" // the description of "serve" would make the help too long
	root.Example = `  broker --memory    # run a node without storing anything on disk; then, in another terminal:
  broker queue create orders && broker pub orders hello && broker receive orders`
	root.SilenceErrors = true
	root.SilenceUsage = true
	root.Args = onlyCommands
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
	group("Server commands", newInitCommand(std, list), newCertCommand(std), newStatusCommand(std),
		newServeCommand(std, "serve", settings, current), newConfigCommand(std, settings), newReloadCommand(std),
		newUserCommand(std, settings), newACLCommand(std, list), newDefinitionsCommand(std, settings),
		newBackupCommand(std), newRestoreCommand(std),
		newStoreCommand(std), newClusterCommand(std, list), newShardCommand(std),
		newClockCommand(std))
	group("Messaging commands", newQueueCommand(std), newTopicCommand(std),
		newPolicyCommand(std), newPubCommand(std), newReceiveCommand(std),
		newTaskCommand(std), newScheduleCommand(std), newSNSCommand(std), newConnectionCommand(std),
		newSessionCommand(std), newBridgeCommand(std))
	group(otherCommands, newHealthCommand(std, settings), newVersionCommand(std))
	root.SetCompletionCommandGroupID(otherCommands)
	root.AddCommand(newConnectingTopic())
	addAliases(root)
	tightenFlags(root)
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
		return onlyCommands(cmd, args) // the flag follows an unknown command
	}
	found := unknownFlagPattern.FindStringSubmatch(err.Error())
	if found == nil {
		return err
	}
	if advice := configs.RemovedSetting(found[1]); advice != "" {
		return fmt.Errorf("%w; %s", err, advice)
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
