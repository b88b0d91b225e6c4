package command

import (
	"bufio"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// Confirm asks "Really WHAT?" and returns nil if the user agrees. Without a terminal, it returns a usage error.
func Confirm(std Streams, what string) error {
	if !IsTerminal(std.In) {
		return Failf(ExitUsage, "this would %s; pass --yes to confirm", what)
	}
	PrintEscaped(std.Err, "Really %s? [y/N] ", what)
	answer, _ := bufio.NewReader(std.In).ReadString('\n')
	if a := strings.ToLower(strings.TrimSpace(answer)); a != "y" && a != "yes" {
		return Failf(ExitError, "aborted")
	}
	return nil
}

// NewDestructiveCommand returns a command that requires confirmation, at a terminal prompt or with --yes.
// Before it asks, it calls announce, which may be nil, for each argument.
func NewDestructiveCommand(
	std Streams, use, short, verb string, announce, do func(*cobra.Command, string) error,
) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Args: cobra.MinimumNArgs(1)}
	cmd.Flags().BoolP("yes", "y", false, "skip the confirmation prompt")
	cmd.RunE = DestructiveAction(std, verb, announce, do)
	return cmd
}

// DestructiveAction returns the action of a command from NewDestructiveCommand.
func DestructiveAction(
	std Streams, verb string, announce, do func(*cobra.Command, string) error,
) func(*cobra.Command, []string) error {
	return Action(func(cmd *cobra.Command, args []string) error {
		if yes, _ := cmd.Flags().GetBool("yes"); !yes {
			for i := 0; announce != nil && i < len(args); i++ {
				if err := announce(cmd, args[i]); err != nil {
					return err
				}
			}
			if err := Confirm(std, fmt.Sprintf("%s %s", verb, strings.Join(args, ", "))); err != nil {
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
