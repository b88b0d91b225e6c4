package access

import (
	"cmp"
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/serve"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/textfile"
)

// maxEditAttempts limits how often editDefinition starts again.
const maxEditAttempts = 100

// importText returns the operation that imports the text of a file.
func importText() adminapi.Operation[command.JSONText, adminapi.Imported] {
	return adminapi.Operation[command.JSONText, adminapi.Imported](adminapi.ImportDefinitions)
}

// NewDefinitionsCommand returns the command "broker definitions".
func NewDefinitionsCommand(std command.Streams, settings *serve.SettingFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "definitions",
		Short: "Apply, export and import users, permissions and policies",
		Long: "An export holds queues, bindings, SNS topics and subscriptions, users, access key IDs, roles,\n" +
			"permissions, quotas, policies and named schedules, but no secrets or queued messages.",
		Example: "  broker definitions apply -c broker.yaml\n  broker definitions export definitions.json\n" +
			"  broker definitions import definitions.json --dry-run",
		Args: command.OnlyCommands,
		RunE: command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	cmd.AddCommand(newDefinitionsApplyCommand(std, c, settings), newDefinitionsExportCommand(std, c),
		newDefinitionsImportCommand(std, c))
	return cmd
}

func newDefinitionsImportCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "import FILE",
		Short: "Create and update the definitions in a file, or in standard input if FILE is -",
		Long: "Removes nothing and enables no user. An invalid file changes nothing. New users and access keys get\n" +
			"generated passwords and secrets, which are printed once.",
		Args: cobra.ExactArgs(1),
	}
	out := command.AddOutput(cmd, std.Out, "table")
	yes := command.AddDiscardFlag(cmd)
	dryRun := cmd.Flags().Bool("dry-run", false, "only show what would change and what would be discarded")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) (err error) {
		var file command.JSONText
		if args[0] == "-" {
			file, err = textfile.ReadAll(std.In, textfile.MaxBytes)
		} else {
			file, err = textfile.Read(args[0], textfile.MaxBytes)
		}
		if err != nil {
			return command.Fail(command.ExitUsage, err)
		}
		var res adminapi.Imported
		err = command.Call(cmd.Context(), c, command.With(importText(), "dry_run", "true"), file, &res)
		if err == nil && !*dryRun {
			res, err = applyImport(cmd.Context(), std, c, file, res, *yes)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
		if err := showImport(std, out, res, *dryRun); err != nil {
			return err
		}
		return checkShardsReached(changesRevoke(res.Changes), res.Outcome)
	})
	return cmd
}

// applyImport imports a file whose dry run has returned plan. A failed request may still have stored credentials that nobody
// has seen, so applyImport then says how to replace them.
func applyImport(
	ctx context.Context, std command.Streams, c *command.Client, file command.JSONText, plan adminapi.Imported, yes bool,
) (res adminapi.Imported, err error) {
	for _, line := range detailLines(slices.DeleteFunc(plan.Details, onlyAdds)) {
		command.PrintEscaped(std.Err, "%s\n", line)
	}
	what := command.AnnounceOutcome(std.Err, plan.Outcome)
	if what != "" && !yes {
		if err := command.Confirm(std, what); err != nil {
			return res, err
		}
	}
	err = command.Call(ctx, c, command.With(importText(), "discard", strconv.FormatBool(yes || what != "")), file, &res)
	if err == nil || command.HasExitCode(err, command.ExitUsage) || len(plan.NewUsers)+len(plan.NewAccessKeys) == 0 {
		return res, err
	}
	command.PrintEscaped(std.Err, "the import may have created these credentials:\n")
	for _, name := range plan.NewUsers {
		command.PrintEscaped(std.Err, "  user %s\n", name)
	}
	for _, id := range plan.NewAccessKeys {
		command.PrintEscaped(std.Err, "  access key %s\n", id)
	}
	command.PrintEscaped(std.Err, "repeat the import, and replace any that it does not print with "+
		"'broker user set NAME --generate' or 'broker user key add ID --replace'\n")
	return res, err
}

func showImport(std command.Streams, out *command.Output, res adminapi.Imported, dryRun bool) error {
	report := slices.Clone(res.Changes)
	for _, name := range command.SortedKeys(res.Passwords) {
		report = append(report, "password of user "+name+": "+res.Passwords[name])
	}
	for _, id := range command.SortedKeys(res.Secrets) {
		report = append(report, "secret of access key "+id+": "+res.Secrets[id])
	}
	warnPending(std, res.Outcome)
	var what string
	if dryRun {
		what = command.AnnounceOutcome(std.Err, res.Outcome)
	}
	switch {
	case what != "":
		command.PrintEscaped(std.Err, "dry run: the import would %s\n", what)
	case dryRun:
		command.PrintEscaped(std.Err, "dry run: nothing was changed\n")
	case len(res.Changes) == 0:
		command.PrintEscaped(std.Err, "nothing to change\n")
	case len(res.Passwords)+len(res.Secrets) > 0:
		command.PrintEscaped(std.Err, "the generated passwords and secrets are shown only once\n")
	}
	lines := report
	if dryRun && len(res.Details) > 0 {
		lines = detailLines(res.Details)
	}
	var t command.Table
	for _, line := range lines {
		t.Add(line)
	}
	return out.Show(res, t, report...)
}

// onlyAdds reports whether a change neither replaces a value nor widens access.
func onlyAdds(d adminapi.ChangeDetail) bool {
	replaces := slices.ContainsFunc(d.Values, func(v adminapi.ValueChange) bool { return v.Old != "" })
	return !replaces && !d.WidensAccess
}

// detailLines returns a line for each change, followed by lines with its old and new values.
func detailLines(details []adminapi.ChangeDetail) (lines []string) {
	for _, d := range details {
		if d.WidensAccess {
			d.Change += " [widens access]"
		}
		lines = append(lines, d.Change)
		for _, v := range d.Values {
			lines = append(lines, "  "+v.Name+": "+cmp.Or(v.Old, "(none)")+" -> "+cmp.Or(v.New, "(none)"))
		}
	}
	return lines
}

// sendConfirmed sends a change of definitions. If the broker requires confirmation, it shows why and asks.
func sendConfirmed[In any](cmd *cobra.Command, std command.Streams, c *command.Client,
	op adminapi.Operation[In, adminapi.Applied], body In, res *adminapi.Applied,
) error {
	ctx := cmd.Context()
	if yes, _ := cmd.Flags().GetBool("yes"); !yes {
		err := command.Call(ctx, c, op, body, res)
		if _, unconfirmed := errors.AsType[command.UnconfirmedError](err); !unconfirmed {
			return err
		}
		var preview adminapi.Applied
		if err := command.Call(ctx, c, command.With(op, "dry_run", "true"), body, &preview); err != nil {
			return err
		}
		what := command.AnnounceOutcome(std.Err, preview.Outcome)
		if what == "" {
			return command.Call(ctx, c, op, body, res)
		}
		if err := command.Confirm(std, what); err != nil {
			return err
		}
	}
	return command.Call(ctx, c, command.With(op, "discard", "true"), body, res)
}

// changeDefinition makes a change, prints the summary, and writes any generated password or secret to standard output.
// The command must have the flag of command.AddDiscardFlag.
func changeDefinition[In any](cmd *cobra.Command, std command.Streams, c *command.Client,
	op adminapi.Operation[In, adminapi.Applied], body In, summary string,
) error {
	var res adminapi.Applied
	if err := sendConfirmed(cmd, std, c, op, body, &res); err != nil {
		return err
	}
	if yes, _ := cmd.Flags().GetBool("yes"); yes {
		command.AnnounceEffects(std.Err, res.Effects)
	}
	command.PrintEscaped(std.Err, "%s\n", summary)
	warnPending(std, res.Outcome)
	if generated := cmp.Or(res.Password, res.Secret); generated != "" {
		fmt.Fprintln(std.Err, "the generated credential is shown only once")
		if _, err := fmt.Fprintln(std.Out, generated); err != nil {
			return err
		}
	}
	return checkShardsReached(requestRevokes(op.ID, body), res.Outcome)
}

// warnPending prints the warnings about a change, the admin login that it has added, and where it is not in effect yet.
func warnPending(std command.Streams, res adminapi.Outcome) {
	if login := res.AdminLogin; login != nil {
		command.PrintEscaped(std.Err,
			"the admin API and the console now require a login; this one is shown only once:\n"+
				"  export BROKER_ADMIN_USER=%s BROKER_ADMIN_PASSWORD=%s\n",
			printable.ShellWord(login.User), printable.ShellWord(login.Password))
	}
	for _, warning := range res.Warnings {
		command.PrintEscaped(std.Err, "warning: %s\n", warning)
	}
	var pending []string
	for _, shard := range res.PendingShards {
		pending = append(pending, fmt.Sprint("shard ", shard))
	}
	for _, node := range res.PendingNodes {
		pending = append(pending, "node "+node)
	}
	if len(pending) > 0 {
		command.PrintEscaped(std.Err, "warning: the change is stored, but not yet in effect on %s\n",
			strings.Join(pending, ", "))
	}
}

// editDefinition reads a definition, which is the zero value if there is none, and passes it to save. That function must
// add the condition to its query. If someone else has changed the definition in between, editDefinition starts again.
func editDefinition[T any](ctx context.Context, c *command.Client, get adminapi.Operation[adminapi.None, T],
	save func(condition url.Values, current T) error,
) error {
	var conflict error
	var tried uint64
	for range maxEditAttempts {
		text := jsontext.Value("{}")
		err := command.Call(ctx, c, command.Undecoded(get), nil, &text)
		if err != nil && !command.HasExitCode(err, command.ExitNotFound) {
			return err
		}
		var current T
		var entry struct {
			Source adminapi.Source `json:"source"`
		}
		if err := json.Unmarshal(text, &current); err != nil {
			return err
		}
		if err := json.Unmarshal(text, &entry); err != nil {
			return err
		}
		if conflict != nil && entry.Source.Version == tried {
			break // the conflict has another cause
		}
		tried = entry.Source.Version
		err = save(url.Values{"if_version": {fmt.Sprint(tried)}}, current)
		if !command.HasExitCode(err, command.ExitConflict) {
			return err
		}
		conflict = err
	}
	return conflict
}

// newDefinitionListCommand returns the "ls" command of a collection whose pages have the type P. The first cell of a row
// is the entry's name.
func newDefinitionListCommand[P, T any](std command.Streams, c *command.Client, op adminapi.Operation[adminapi.None, P],
	header []string, entries func(*P) ([]T, string), row func(T) []string,
) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: op.Summary + " and their sources", Args: cobra.NoArgs}
	out := command.AddOutput(cmd, std.Out, "table")
	flags := new(command.ListFlags)
	cmd.Flags().StringVar(&flags.Search, "search", "", "list only entries whose name contains `TEXT`, ignoring case")
	cmd.Flags().IntVar(&flags.Count, "count", 0, "list only the first `N` entries")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		all, err := command.FetchList(cmd.Context(), c, op, flags, entries, func(e T) string { return row(e)[0] })
		if err != nil {
			return err
		}
		t := command.Table{Header: header}
		names := []string{}
		for _, entry := range all {
			cells := row(entry)
			t.Add(cells...)
			names = append(names, cells[0])
		}
		return out.Show(all, t, names...)
	})
	return cmd
}

// newDefinitionRemoveCommand returns the "rm" command of a collection.
func newDefinitionRemoveCommand(std command.Streams, c *command.Client,
	op adminapi.Operation[adminapi.None, adminapi.Applied], noun, short string,
) *cobra.Command {
	cmd := &cobra.Command{Use: "rm NAME", Short: short, Args: cobra.ExactArgs(1)}
	command.AddDiscardFlag(cmd)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		return changeDefinition(cmd, std, c, command.At(op, args[0]), nil, "removed "+noun+" "+args[0])
	})
	return cmd
}

func sourceText(s *adminapi.Source) string {
	switch {
	case s == nil:
		return "-"
	case s.File != "" && s.Node != "":
		return s.File + " on " + s.Node
	case s.File != "":
		return s.File
	case s.User != "":
		return "API (" + s.User + ")"
	}
	return "API"
}
