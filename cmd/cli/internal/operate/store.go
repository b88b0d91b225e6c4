package operate

import (
	"fmt"
	"log/slog"
	"slices"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/node/offline"
)

const storeDirHelp = "DIR is the data directory of a stopped broker (standalone or in a cluster), " +
	"a backup or a quarantined\n" +
	"store. It is not modified."

// NewStoreCommand returns the command "broker store".
func NewStoreCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "store",
		Short: "Check or recover the data of a stopped broker",
		Args:  command.OnlyCommands,
		RunE:  command.Action(command.NeedSubcommand),
	}
	cmd.AddCommand(newStoreSalvageCommand(std), newStoreDisableCheckCommand(std), &cobra.Command{
		Use:   "verify DIR",
		Short: "Check a store for damage",
		Long:  storeDirHelp + " The exit code is 1 if the store is damaged or cannot be checked.",
		Args:  cobra.ExactArgs(1),
		RunE: command.Action(func(cmd *cobra.Command, args []string) error {
			err := offline.VerifyStore(cmd.Context(), args[0])
			if err == nil {
				command.PrintEscaped(std.Out, "no damage found in the store in %s\n", args[0])
			}
			return err
		}),
	})
	return cmd
}

func newStoreSalvageCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "salvage DIR OUT",
		Short: "Copy all readable data from a damaged store",
		Long: storeDirHelp + " OUT is created as the data directory of a standalone broker. Unreadable\n" +
			"messages are lost, and deleted messages may reappear. The exit code is 0 if OUT was written.",
		Args: cobra.ExactArgs(2),
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		logger := slog.New(slog.NewTextHandler(std.Err, &slog.HandlerOptions{Level: slog.LevelWarn}))
		report, err := offline.Salvage(cmd.Context(), args[0], args[1], logger)
		if err != nil {
			return err
		}
		for _, damage := range report.Damage {
			command.PrintEscaped(std.Err, "damage: %s\n", damage)
		}
		t := command.Table{Header: []string{"QUEUE", "RECOVERED", "EXPECTED", "MISSING", "SETTINGS LOST"}}
		var names []string
		for _, q := range report.Queues {
			expected := "-"
			missing := "-"
			if q.Expected != nil {
				expected = fmt.Sprint(*q.Expected)
				missing = fmt.Sprint(max(*q.Expected-q.Messages, 0))
			}
			if len(report.Damage) > 0 && (missing == "0" || missing == "-") {
				// Do not claim that no messages are missing. The expected count was itself read from the damaged store,
				// so it may be outdated.
				missing = "unknown"
			}
			t.Add(q.Name, fmt.Sprint(q.Messages), expected, missing, yesNo(q.SettingsLost))
			names = append(names, q.Name)
		}
		err = out.Show(report, t, names...)
		command.PrintEscaped(std.Err, "%sTo use the copy, run %s or %s.\n", command.Lines(report.Notes),
			printable.Hint("broker", "--data", args[1]),
			printable.Hint("broker", "restore", "--data", "NEW", "--node", "NAME", "--", args[1]))
		return err
	})
	return cmd
}

func newStoreDisableCheckCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "disable-check DIR {logins|access-keys|acl|admin-logins}",
		Short: "Turn off an access check that has no entries",
		Long: "A check stays on after its last user, access key, permission or role is removed, and after the settings\n" +
			"that turned it on are gone. This command turns it off. DIR is the data directory of a stopped standalone\n" +
			"broker. Messages and disabled names are kept.",
		Example: "  broker store disable-check data access-keys",
		Args:    cobra.ExactArgs(2),
	}
	yes := cmd.Flags().BoolP("yes", "y", false, "skip the confirmation prompt")
	cmd.RunE = command.Action(func(_ *cobra.Command, args []string) error {
		checks := definitions.Checks()
		i := slices.IndexFunc(checks, func(c definitions.ClientCheck) bool { return c.Name == args[1] })
		if i < 0 {
			return command.Failf(command.ExitUsage, "invalid check %q: use logins, access-keys, acl or admin-logins", args[1])
		}
		check := checks[i]
		logger := slog.New(slog.NewTextHandler(std.Err, &slog.HandlerOptions{Level: slog.LevelWarn}))
		wasOn, err := offline.DisableCheck(args[0], check, logger, func() error {
			command.AnnounceEffects(std.Err, []string{
				check.Off,
				"the subscriptions and rules of removed users may resume, but their sessions cannot be resumed; " +
					"disabled names stay disabled",
			})
			if *yes {
				return nil
			}
			return command.Confirm(std, "turn off the "+check.Name+" check")
		})
		if err != nil {
			return err
		}
		state := "already"
		if wasOn {
			state = "now"
		}
		command.PrintEscaped(std.Err,
			"the %s check is %s off, unless the broker's configuration turns it on\n", check.Name, state)
		return nil
	})
	return cmd
}
