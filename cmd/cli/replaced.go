package cli

import (
	"strings"

	"github.com/spf13/cobra"
)

// addReplacedCommands adds hidden commands for names that users are likely to try. Each fails with the name of the right
// command, whatever its arguments and flags.
func addReplacedCommands(root *cobra.Command) {
	const (
		receive  = "'broker receive QUEUE', which deletes what it prints, or 'broker topic watch FILTER'"
		watch    = "'broker topic watch FILTER'"
		bindings = "'broker topic bindings [QUEUE]'"
		serve    = "'broker serve'"
	)
	for path, replacement := range map[string]string{
		"sub":               receive,
		"subscribe":         receive,
		"start":             serve,
		"quota":             "'broker user quota'",
		"key":               "'broker user key'",
		"access-key":        "'broker user key'",
		"run":               serve,
		"topic sub":         watch,
		"topic subscribe":   watch,
		"topic receive":     watch,
		"topic ls":          bindings,
		"topic list":        bindings,
		"topic sns":         "'broker sns ls [NAME]'",
		"queue moves":       "'broker task ls [QUEUE]'",
		"queue cancel-move": "'broker task cancel QUEUE [ID]'",
		"shard confirm":     "'broker shard resume NUMBER'",
	} {
		parent, rest, _ := root.Find(strings.Fields(path)) // stops before the last word
		parent.AddCommand(&cobra.Command{
			Use: rest[0], Short: "There is no such command; use " + replacement, Hidden: true, DisableFlagParsing: true,
			RunE: func(*cobra.Command, []string) error { return failf(exitUsage, "unknown command; use %s", replacement) },
		})
	}
}

// flagReplacement returns what to use instead of a flag that cmd does not have, or "".
func flagReplacement(cmd *cobra.Command, flag string) string {
	has := func(name string) bool { return cmd.Flags().Lookup(name) != nil }
	switch {
	case flag == "wait" && has("timeout"):
		return "--timeout DURATION"
	case flag == "confirm" && cmd.Name() == "reseed":
		return "'broker cluster reseed NAME --yes', and --without for each unreachable broker"
	case (flag == "confirm" || flag == "force") && has("yes"):
		return "--yes"
	case flag == "follow" && cmd.Name() == "receive":
		return "--all"
	}
	return ""
}
