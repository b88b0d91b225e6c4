package cli

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/plugins"
)

// newRootCommand builds the command tree. Running "broker" without a subcommand is the same as "broker serve".
func newRootCommand(std streams, list []plugins.Plugin) *cobra.Command {
	settings := newSettingFlags(list)
	root := newServeCommand(std, "broker", settings)
	root.Short = "LeaseMQ is a durable message broker that serves the same queues over several protocols"
	root.Long = "" // the description of "serve" would make the help too long
	root.Example = `  broker --memory                 # run a node without storing anything on disk
  broker queue create orders      # then, in another terminal
  broker pub orders hello
  broker sub orders --count 1`
	root.SilenceErrors = true
	root.SilenceUsage = true
	root.Args = onlyCommands
	root.Version = thisBuild().Version
	root.SetHelpTemplate("{{.Short}}.{{with .Long}}\n\n{{. | trimTrailingWhitespaces}}{{end}}\n\n{{.UsageString}}")
	root.SetUsageFunc(printUsage)
	root.SetFlagErrorFunc(suggestFlag)
	group := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title})
		for _, cmd := range commands {
			cmd.GroupID = title
			root.AddCommand(cmd)
		}
	}
	group("Server commands", newInitCommand(std, list),
		newServeCommand(std, "serve", settings), newConfigCommand(std, settings), newPasswdCommand(std),
		newACLCommand(std, list), newBackupCommand(std), newStoreCommand(std), newClusterCommand(std, list),
		newShardCommand(std), newHealthCommand(std, settings))
	group("Messaging commands", newQueueCommand(std), newTopicCommand(std), newPubCommand(std), newSubCommand(std),
		newConnectionCommand(std), newSessionCommand(std))
	group("Other commands", newVersionCommand(std))
	root.SetCompletionCommandGroupID("Other commands")
	return root
}

// onlyCommands validates the arguments of a command that only groups subcommands, such as "queue". It reports any
// argument as an unknown subcommand.
func onlyCommands(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	names := commandNames(cmd)
	problem := fmt.Sprintf("unknown command %q", args[0])
	if near := configs.Nearest(args[0], names); near != "" {
		return fmt.Errorf("%s; did you mean %s? (available commands: %s)", problem, near, strings.Join(names, ", "))
	}
	return fmt.Errorf("%s; available commands: %s", problem, strings.Join(names, ", "))
}

// needSubcommand reports a usage error when a command group, such as "queue", is run without a subcommand.
func needSubcommand(cmd *cobra.Command, _ []string) error {
	return failf(exitUsage, "missing subcommand; use one of %s", strings.Join(commandNames(cmd), ", "))
}

// commandNames lists the commands below cmd that are not hidden.
func commandNames(cmd *cobra.Command) []string {
	var names []string
	for _, c := range cmd.Commands() {
		if !c.Hidden {
			names = append(names, c.Name())
		}
	}
	return names
}

// suggestFlag adds the most similar flag name to cobra's unknown-flag error.
func suggestFlag(cmd *cobra.Command, err error) error {
	found := regexp.MustCompile(`^unknown flag: --([^\s=]+)`).FindStringSubmatch(err.Error())
	if found == nil {
		return err
	}
	var names []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			names = append(names, f.Name)
		}
	})
	if near := configs.Nearest(found[1], names); near != "" {
		return fmt.Errorf("%w; did you mean --%s?", err, near)
	}
	return fmt.Errorf("%w; available flags: --%s", err, strings.Join(names, ", --"))
}
