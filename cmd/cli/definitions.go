package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/textfile"
)

// maxEditAttempts limits how often editDefinition starts again.
const maxEditAttempts = 100

// importText returns the operation that imports the text of a file.
func importText() adminapi.Operation[jsonText, adminapi.Imported] {
	return adminapi.Operation[jsonText, adminapi.Imported](adminapi.ImportDefinitions)
}

func newDefinitionsCommand(std streams, settings *settingFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "definitions",
		Short: "Apply, export and import users, permissions and policies",
		Long: "An export holds queues, bindings, SNS topics and subscriptions, users, access key IDs, roles,\n" +
			"permissions, quotas, policies and named schedules, but no secrets or queued messages.",
		Example: "  broker definitions apply -c broker.yaml\n  broker definitions export definitions.json\n" +
			"  broker definitions import definitions.json --dry-run",
		Args: onlyCommands,
		RunE: action(needSubcommand),
	}
	c := addClient(cmd)
	export := &cobra.Command{
		Use:   "export [FILE]",
		Short: "Write the definitions to a file or to standard output",
		Args:  cobra.MaximumNArgs(1),
	}
	export.RunE = action(func(cmd *cobra.Command, args []string) error {
		var file jsontext.Value
		if err := call(cmd.Context(), c, undecoded(adminapi.ExportDefinitions), nil, &file); err != nil {
			return err
		}
		if err := file.Indent(jsontext.WithIndent("  ")); err != nil {
			return err
		}
		file = append(file, '\n')
		if len(args) == 0 || args[0] == "-" {
			return (&output{w: std.out}).exact(string(file))
		}
		return os.WriteFile(args[0], file, 0o600)
	})
	cmd.AddCommand(newDefinitionsApplyCommand(std, c, settings), export, newDefinitionsImportCommand(std, c))
	return cmd
}

func newDefinitionsImportCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "import FILE",
		Short: "Create and update the definitions in a file, or in standard input if FILE is -",
		Long: "Removes nothing and enables no user. An invalid file changes nothing. New users and access keys get\n" +
			"generated passwords and secrets, which are printed once.",
		Args: cobra.ExactArgs(1),
	}
	out := addOutput(cmd, std.out, "table")
	yes := addDiscardFlag(cmd)
	dryRun := cmd.Flags().Bool("dry-run", false, "only show what would change and what would be discarded")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) (err error) {
		var file jsonText
		if args[0] == "-" {
			file, err = textfile.ReadAll(std.in, textfile.MaxBytes)
		} else {
			file, err = textfile.Read(args[0], textfile.MaxBytes)
		}
		if err != nil {
			return fail(exitUsage, err)
		}
		var res adminapi.Imported
		err = call(cmd.Context(), c, with(importText(), "dry_run", "true"), file, &res)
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
	ctx context.Context, std streams, c *client, file jsonText, plan adminapi.Imported, yes bool,
) (res adminapi.Imported, err error) {
	what := announceOutcome(std.err, plan.Outcome)
	if what != "" && !yes {
		if err := confirm(std, what); err != nil {
			return res, err
		}
	}
	err = call(ctx, c, with(importText(), "discard", strconv.FormatBool(yes || what != "")), file, &res)
	if err == nil || hasExitCode(err, exitUsage) || len(plan.NewUsers)+len(plan.NewAccessKeys) == 0 {
		return res, err
	}
	printEscaped(std.err, "the import may have created these credentials:\n")
	for _, name := range plan.NewUsers {
		printEscaped(std.err, "  user %s\n", name)
	}
	for _, id := range plan.NewAccessKeys {
		printEscaped(std.err, "  access key %s\n", id)
	}
	printEscaped(std.err, "repeat the import, and replace any that it does not print with "+
		"'broker user set NAME --generate' or 'broker user key add ID --replace'\n")
	return res, err
}

func showImport(std streams, out *output, res adminapi.Imported, dryRun bool) error {
	report := slices.Clone(res.Changes)
	for _, name := range sortedKeys(res.Passwords) {
		report = append(report, "password of user "+name+": "+res.Passwords[name])
	}
	for _, id := range sortedKeys(res.Secrets) {
		report = append(report, "secret of access key "+id+": "+res.Secrets[id])
	}
	warnPending(std, res.Outcome)
	var what string
	if dryRun {
		what = announceOutcome(std.err, res.Outcome)
	}
	switch {
	case what != "":
		printEscaped(std.err, "dry run: the import would %s\n", what)
	case dryRun:
		printEscaped(std.err, "dry run: nothing was changed\n")
	case len(res.Changes) == 0:
		printEscaped(std.err, "nothing to change\n")
	case len(res.Passwords)+len(res.Secrets) > 0:
		printEscaped(std.err, "the generated passwords and secrets are shown only once\n")
	}
	var t table
	for _, line := range report {
		t.add(line)
	}
	return out.show(res, t, report...)
}

// sendConfirmed sends a change of definitions. If the broker requires confirmation, it shows why and asks.
func sendConfirmed[In any](cmd *cobra.Command, std streams, c *client,
	op adminapi.Operation[In, adminapi.Applied], body In, res *adminapi.Applied,
) error {
	ctx := cmd.Context()
	if yes, _ := cmd.Flags().GetBool("yes"); !yes {
		err := call(ctx, c, op, body, res)
		if _, unconfirmed := errors.AsType[unconfirmedError](err); !unconfirmed {
			return err
		}
		var preview adminapi.Applied
		if err := call(ctx, c, with(op, "dry_run", "true"), body, &preview); err != nil {
			return err
		}
		what := announceOutcome(std.err, preview.Outcome)
		if what == "" {
			return call(ctx, c, op, body, res)
		}
		if err := confirm(std, what); err != nil {
			return err
		}
	}
	return call(ctx, c, with(op, "discard", "true"), body, res)
}

// changeDefinition makes a change, prints the summary, and writes any generated password or secret to standard output.
// The command must have the flag of addDiscardFlag.
func changeDefinition[In any](cmd *cobra.Command, std streams, c *client,
	op adminapi.Operation[In, adminapi.Applied], body In, summary string,
) error {
	var res adminapi.Applied
	if err := sendConfirmed(cmd, std, c, op, body, &res); err != nil {
		return err
	}
	if yes, _ := cmd.Flags().GetBool("yes"); yes {
		announceEffects(std.err, res.Effects)
	}
	printEscaped(std.err, "%s\n", summary)
	warnPending(std, res.Outcome)
	if generated := cmp.Or(res.Password, res.Secret); generated != "" {
		fmt.Fprintln(std.err, "the generated credential is shown only once")
		if _, err := fmt.Fprintln(std.out, generated); err != nil {
			return err
		}
	}
	return checkShardsReached(requestRevokes(op.ID, body), res.Outcome)
}

// warnPending prints the warnings about a change, the admin login that it has added, and where it is not in effect yet.
func warnPending(std streams, res adminapi.Outcome) {
	if login := res.AdminLogin; login != nil {
		printEscaped(std.err, "the admin API and the console now require a login; this one is shown only once:\n"+
			"  export BROKER_ADMIN_USER=%s BROKER_ADMIN_PASSWORD=%s\n",
			printable.ShellWord(login.User), printable.ShellWord(login.Password))
	}
	for _, warning := range res.Warnings {
		printEscaped(std.err, "warning: %s\n", warning)
	}
	var pending []string
	for _, shard := range res.PendingShards {
		pending = append(pending, fmt.Sprint("shard ", shard))
	}
	for _, node := range res.PendingNodes {
		pending = append(pending, "node "+node)
	}
	if len(pending) > 0 {
		printEscaped(std.err, "warning: the change is stored, but not yet in effect on %s\n",
			strings.Join(pending, ", "))
	}
}

// editDefinition reads a definition, which is the zero value if there is none, and passes it to save. That function must
// add the condition to its query. If someone else has changed the definition in between, editDefinition starts again.
func editDefinition[T any](ctx context.Context, c *client, get adminapi.Operation[adminapi.None, T],
	save func(condition url.Values, current T) error,
) error {
	var conflict error
	var tried uint64
	for range maxEditAttempts {
		text := jsontext.Value("{}")
		if err := call(ctx, c, undecoded(get), nil, &text); err != nil && !hasExitCode(err, exitNotFound) {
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
		err := save(url.Values{"if_version": {fmt.Sprint(tried)}}, current)
		if !hasExitCode(err, exitConflict) {
			return err
		}
		conflict = err
	}
	return conflict
}

// newDefinitionListCommand returns the "ls" command of a collection whose pages have the type P. The first cell of a row
// is the entry's name.
func newDefinitionListCommand[P, T any](std streams, c *client, op adminapi.Operation[adminapi.None, P],
	header []string, entries func(*P) ([]T, string), row func(T) []string,
) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: op.Summary + " and their sources", Args: cobra.NoArgs}
	out := addOutput(cmd, std.out, "table")
	flags := new(listFlags)
	cmd.Flags().StringVar(&flags.search, "search", "", "list only entries whose name contains `TEXT`, ignoring case")
	cmd.Flags().IntVar(&flags.count, "count", 0, "list only the first `N` entries")
	cmd.RunE = action(func(cmd *cobra.Command, _ []string) error {
		all, err := fetchList(cmd.Context(), c, op, flags, entries, func(e T) string { return row(e)[0] })
		if err != nil {
			return err
		}
		t := table{header: header}
		names := []string{}
		for _, entry := range all {
			cells := row(entry)
			t.add(cells...)
			names = append(names, cells[0])
		}
		return out.show(all, t, names...)
	})
	return cmd
}

// newDefinitionRemoveCommand returns the "rm" command of a collection.
func newDefinitionRemoveCommand(std streams, c *client,
	op adminapi.Operation[adminapi.None, adminapi.Applied], noun, short string,
) *cobra.Command {
	cmd := &cobra.Command{Use: "rm NAME", Short: short, Args: cobra.ExactArgs(1)}
	addDiscardFlag(cmd)
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		return changeDefinition(cmd, std, c, at(op, args[0]), nil, "removed "+noun+" "+args[0])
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
