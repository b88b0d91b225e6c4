package access

import (
	"cmp"
	"context"
	"encoding/json/jsontext"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/serve"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/node"
)

// applyCommand holds the state of "broker definitions apply".
type applyCommand struct {
	std      command.Streams
	client   *command.Client
	settings *serve.SettingFlags
	out      *command.Output

	dryRun, yes, force, ifSafe bool
}

func newDefinitionsApplyCommand(std command.Streams, c *command.Client, settings *serve.SettingFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "apply",
		Short: "Give a cluster the users, keys, roles, permissions, quotas and policies of a configuration",
		Long: "Reads a broker's configuration and its files on this machine, shows the differences, asks, and replaces\n" +
			"the entries that came from files, including removals. It keeps an entry that was changed or removed through\n" +
			"the API, and then exits with status 6. It enables no disabled user. Repeating it is safe. Declared queues,\n" +
			"bindings and SNS topics are applied by 'broker reload' on the primary instead.",
		Example: "  broker definitions apply -c broker.yaml",
		Args:    cobra.NoArgs,
	}
	a := &applyCommand{std: std, client: c, settings: settings}
	settings.AddTo(cmd)
	a.out = command.AddOutput(cmd, std.Out, "table")
	flags := cmd.Flags()
	flags.BoolVar(&a.dryRun, "dry-run", false, "only show the differences and their effects")
	flags.BoolVarP(&a.yes, "yes", "y", false, "do not ask, even if messages would be discarded or clients stopped")
	flags.BoolVar(&a.force, "force", false, "also replace the entries that were changed or removed through the API")
	flags.BoolVar(&a.ifSafe, "if-safe", false,
		"do not ask, but change nothing if there is a conflict or an effect that needs confirmation")
	cmd.MarkFlagsMutuallyExclusive("if-safe", "yes")
	cmd.MarkFlagsMutuallyExclusive("if-safe", "force")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		files, err := a.readFiles(cmd)
		if err != nil {
			return err
		}
		return a.apply(cmd.Context(), adminapi.ApplyRequest{Files: files, Force: a.force})
	})
	return cmd
}

func (a *applyCommand) readFiles(cmd *cobra.Command) (files []adminapi.AppliedFile, err error) {
	loaded, err := a.settings.LoadAndCheck(cmd, a.std.Err, serve.PrintWarnings)
	if err != nil {
		return nil, err
	}
	defined, err := node.ReadDefinitions(loaded.Config, a.settings.Plugins)
	if err != nil {
		return nil, command.Fail(command.ExitUsage, err)
	}
	for kind, entries := range defined {
		if entries != nil && len(entries) == 0 {
			files = append(files, adminapi.AppliedFile{Kind: string(kind)})
		}
		byPath := map[string]map[string]jsontext.Value{}
		for _, e := range entries {
			path := e.Source.File
			if byPath[path] == nil {
				byPath[path] = map[string]jsontext.Value{}
				files = append(files, adminapi.AppliedFile{Kind: string(kind), Path: path, Entries: byPath[path]})
			}
			byPath[path][e.Name] = e.Value
		}
	}
	if len(files) == 0 && a.settings.File == "" && !loaded.Config.Clustered() {
		return nil, command.Failf(command.ExitUsage,
			"no configuration to apply; pass a broker's configuration file with --config")
	}
	for _, key := range []string{"queues", "topics.bindings", "sns.topics"} {
		if strings.HasPrefix(loaded.Origin(key), "file ") {
			command.Warn(a.std.Err, "this command does not apply the file's "+key+
				"; give every broker the file, and run 'broker reload' on each")
		}
	}
	return files, nil
}

func (a *applyCommand) apply(ctx context.Context, req adminapi.ApplyRequest) error {
	var res adminapi.ApplyResult
	dryRun := command.With(adminapi.ApplyDefinitions, "dry_run", "true")
	if err := command.Call(ctx, a.client, dryRun, req, &res); err != nil {
		return err
	}
	var changes command.Table
	for _, change := range res.Changes {
		changes.Add(change)
	}
	if err := a.out.Show(res, changes, res.Changes...); err != nil {
		return err
	}
	resolution := "and differs from the files"
	if a.force {
		resolution = "but --force uses the files' version"
	}
	for _, d := range res.Details {
		if d.WidensAccess {
			command.PrintEscaped(a.std.Err, "widens access: %s\n", d.Change)
		}
	}
	for _, entry := range res.Conflicts {
		command.PrintEscaped(a.std.Err, "conflict: %s was changed or removed through the API, %s\n", entry, resolution)
	}
	warnPending(a.std, res.Outcome)
	effects := command.AnnounceOutcome(a.std.Err, res.Outcome)
	if err := a.approve(res, effects); err != nil {
		return err
	}
	if a.dryRun {
		command.PrintEscaped(a.std.Err, "dry run: nothing was changed\n")
		return a.conflictError(res)
	}
	var applied adminapi.ApplyResult
	apply := command.With(adminapi.ApplyDefinitions, "discard", strconv.FormatBool(a.yes || effects != ""))
	if err := command.Call(ctx, a.client, apply, req, &applied); err != nil {
		return err
	}
	if len(applied.Changes) == 0 {
		command.PrintEscaped(a.std.Err, "nothing was changed\n")
	} else {
		command.PrintEscaped(a.std.Err, "applied the changes\n")
	}
	applied.Warnings = nil // they have been shown
	warnPending(a.std, applied.Outcome)
	if err := checkShardsReached(changesRevoke(applied.Changes), applied.Outcome); err != nil {
		return err
	}
	return a.conflictError(applied)
}

// approve returns nil if the flags or the user accept a plan. The effects are the result of command.AnnounceOutcome.
func (a *applyCommand) approve(plan adminapi.ApplyResult, effects string) error {
	switch {
	case a.ifSafe && len(plan.Conflicts) > 0:
		return fmt.Errorf("nothing was changed: %w", a.conflictError(plan))
	case a.ifSafe && effects != "":
		return command.Failf(command.ExitConflict,
			"nothing was changed, because this would %s; to confirm that, run %s",
			effects, a.hint())
	case a.ifSafe, a.yes, a.dryRun, len(plan.Changes) == 0:
		return nil
	}
	return command.Confirm(a.std, cmp.Or(effects, "apply these changes"))
}

// conflictError returns an error if entries still differ from the files.
func (a *applyCommand) conflictError(res adminapi.ApplyResult) error {
	if a.force || len(res.Conflicts) == 0 {
		return nil
	}
	return command.Failf(command.ExitConflict,
		"kept the API's version of %s; make the same change in the files, or use the files' version with %s",
		strings.Join(res.Conflicts, ", "), a.hint("--force"))
}

// hint suggests this command with other flags.
func (a *applyCommand) hint(flags ...string) string {
	words := []string{"broker", "definitions", "apply"}
	if a.settings.File != "" {
		words = append(words, "-c", a.settings.File)
	}
	return printable.Hint(append(words, flags...)...)
}
