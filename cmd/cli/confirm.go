package cli

import (
	"bufio"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

func confirm(std streams, what string) error {
	if !isTerminal(std.in) {
		return failf(exitUsage, "this would %s; pass --yes to confirm", what)
	}
	printEscaped(std.err, "Really %s? [y/N] ", what)
	answer, _ := bufio.NewReader(std.in).ReadString('\n')
	if a := strings.ToLower(strings.TrimSpace(answer)); a != "y" && a != "yes" {
		return failf(exitError, "aborted")
	}
	return nil
}

// newDestructiveCommand returns a command that requires confirmation, at a terminal prompt or with --yes.
// Before it asks, it calls announce, which may be nil, for each argument.
func newDestructiveCommand(
	std streams, use, short, verb string, announce, do func(*cobra.Command, string) error,
) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Args: cobra.MinimumNArgs(1)}
	cmd.Flags().BoolP("yes", "y", false, "skip the confirmation prompt")
	cmd.RunE = destructiveAction(std, verb, announce, do)
	return cmd
}

// destructiveAction returns the action of a command from newDestructiveCommand.
func destructiveAction(
	std streams, verb string, announce, do func(*cobra.Command, string) error,
) func(*cobra.Command, []string) error {
	return action(func(cmd *cobra.Command, args []string) error {
		if yes, _ := cmd.Flags().GetBool("yes"); !yes {
			for i := 0; announce != nil && i < len(args); i++ {
				if err := announce(cmd, args[i]); err != nil {
					return err
				}
			}
			if err := confirm(std, fmt.Sprintf("%s %s", verb, strings.Join(args, ", "))); err != nil {
				return err
			}
		}
		for _, name := range args {
			if err := do(cmd, name); err != nil {
				return err
			}
		}
		return nil
	})
}
