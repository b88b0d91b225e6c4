package command

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/configs"
)

// OnlyCommands validates the arguments of a command that only groups subcommands, such as "queue". It reports any
// argument as an unknown subcommand.
func OnlyCommands(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	names := commandNames(cmd)
	problem := fmt.Sprintf("unknown command %q", args[0])
	if near := nearestCommand(args[0], names); near != "" {
		return fmt.Errorf("%s; did you mean %s? (available commands: %s)", problem, near, strings.Join(names, ", "))
	}
	return fmt.Errorf("%s; available commands: %s", problem, strings.Join(names, ", "))
}

// nearestCommand returns the name that was probably meant by word, or "". Meaning comes before spelling, by which "sub"
// would be "pub", and "restart" would be "restore".
func nearestCommand(word string, names []string) string {
	for _, synonyms := range [][]string{
		{"serve", "start", "run", "up"},
		{"receive", "watch", "sub", "subscribe", "consume", "recv", "read", "listen", "tail"},
		{"create", "add", "new"},
		{"stop", "restart"},
	} {
		if !slices.Contains(synonyms, word) {
			continue
		}
		if i := slices.IndexFunc(names, func(name string) bool { return slices.Contains(synonyms, name) }); i >= 0 {
			return names[i]
		}
		return ""
	}
	return configs.Nearest(word, names)
}

// NeedSubcommand reports a usage error when a command group, such as "queue", is run without a subcommand.
func NeedSubcommand(cmd *cobra.Command, _ []string) error {
	return Failf(ExitUsage, "missing subcommand; use one of %s", strings.Join(commandNames(cmd), ", "))
}

// commandNames lists the commands below cmd that are not hidden.
func commandNames(cmd *cobra.Command) []string {
	var names []string
	for _, c := range cmd.Commands() {
		if !c.Hidden && !c.IsAdditionalHelpTopicCommand() {
			names = append(names, c.Name())
		}
	}
	return names
}
