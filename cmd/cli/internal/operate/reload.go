package operate

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// NewReloadCommand returns the command "broker reload".
func NewReloadCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reload",
		Short: "Make a running node reload its configuration",
		Long: "Applies the configuration, and undoes what has left it. Prints what changed, or the errors with their file\n" +
			"and line. Unlike SIGHUP, it asks before it discards messages, and can undo a whole section. In a cluster,\n" +
			"reload each node; " +
			"users, keys, roles, permissions, quotas and policies need 'broker definitions apply' instead.",
		Args: cobra.NoArgs,
	}
	c := command.AddClient(cmd)
	out := command.AddOutput(cmd, std.Out, "table")
	yes := cmd.Flags().BoolP("yes", "y", false,
		"do not ask for confirmation if messages would be discarded, clients stopped or leftovers undone")
	dryRun := cmd.Flags().Bool("dry-run", false, "only show what would change, be undone or be discarded")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		if err := c.ChooseAndName(cmd.Context(), command.Needs{}); err != nil {
			return err
		}
		if *dryRun {
			return previewReload(cmd.Context(), std, c, out)
		}
		reload, err := confirmReload(cmd.Context(), std, c, *yes)
		if err != nil {
			return err
		}
		var res adminapi.Reloaded
		if err := command.Call(cmd.Context(), c, reload, nil, &res); err != nil {
			return err
		}
		t := describeReload(std, res, "changed")
		what := "configuration"
		if res.NoFile {
			what = "any user, ACL and TLS files were"
		}
		if res.Node != "" {
			command.PrintEscaped(std.Err, "%s reloaded on node %s only\n", what, res.Node)
		} else if len(res.Errors) == 0 {
			command.PrintEscaped(std.Err, "%s reloaded\n", what)
		}
		if err := out.Show(res, t, res.Changed...); err != nil || len(res.Errors) == 0 {
			return err
		}
		return command.Failf(command.ExitUsage,
			"only part of the configuration was applied: %s", strings.Join(res.Errors, "; "))
	})
	return cmd
}

// confirmReload asks for any confirmation that the reload needs, and returns the request to send.
func confirmReload(
	ctx context.Context, std command.Streams, c *command.Client, yes bool,
) (adminapi.Operation[adminapi.None, adminapi.Reloaded], error) {
	reload := adminapi.ReloadConfiguration
	var preview adminapi.ReloadPreview
	if err := command.Call(ctx, c, adminapi.PreviewReload, nil, &preview); err != nil {
		if yes || command.HasExitCode(err, command.ExitUsage) {
			return reload, nil // the reload's own failure is more precise
		}
		return reload, err
	}
	if !yes {
		what := command.AnnouncePreview(std.Err, preview)
		if what == "" {
			return reload, nil
		}
		if err := command.Confirm(std, what); err != nil {
			return reload, err
		}
	}
	if preview.NeedsConfirmation { // an earlier release refuses the parameter
		reload = command.With(reload, "discard", "true")
	}
	return reload, nil
}

// describeReload prints the warnings of a reload, and returns its changes. The verb follows each setting's key.
func describeReload(std command.Streams, res adminapi.Reloaded, verb string) command.Table {
	if res.NoFile {
		command.PrintEscaped(std.Err,
			"no configuration file is in use; to use one, restart the broker with --config FILE\n")
	}
	command.Warn(std.Err, res.Warnings...)
	command.Warn(std.Err, res.Hints...)
	if len(res.NeedRestart) > 0 {
		command.PrintEscaped(std.Err,
			"warning: these changes need a restart: %s\n", strings.Join(res.NeedRestart, ", "))
	}
	var t command.Table
	values := map[string]string{}
	for _, d := range res.Differences {
		values[d.Key] = fmt.Sprintf(" from %s to %s", cmp.Or(d.Old, "nothing"), cmp.Or(d.New, "nothing"))
	}
	for _, key := range res.Changed {
		t.Add(key + ": " + verb + values[key])
	}
	for _, key := range res.NeedRestart {
		if values[key] != "" {
			t.Add(key + ": a restart would change it" + values[key])
		}
	}
	for _, change := range res.QueueChanges {
		t.Add(change)
	}
	return t
}

func previewReload(ctx context.Context, std command.Streams, c *command.Client, out *command.Output) error {
	var preview adminapi.ReloadPreview
	if err := command.Call(ctx, c, adminapi.PreviewReload, nil, &preview); err != nil {
		return err
	}
	res := preview.Result
	t := describeReload(std, res, "would change")
	if len(t.Rows) == 0 {
		t.Add("no setting, queue or binding would change")
	}
	if err := out.Show(preview, t, res.Changed...); err != nil {
		return err
	}
	if out.Format == "table" {
		if what := command.AnnouncePreview(std.Out, preview); what != "" {
			command.PrintEscaped(std.Out, "the reload would %s\n", what)
		}
	}
	command.PrintEscaped(std.Err, "dry run: nothing was changed\n")
	if len(res.Errors) > 0 {
		return command.Failf(command.ExitUsage,
			"only part of the configuration would be applied: %s", strings.Join(res.Errors, "; "))
	}
	return nil
}
