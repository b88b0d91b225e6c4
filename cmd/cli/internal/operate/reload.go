package operate

import (
	"context"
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
		Long: "The effect is that of SIGHUP. Prints what changed, or the errors with their file and line. In a cluster,\n" +
			"reload each node; " +
			"users, keys, roles, permissions, quotas and policies need 'broker definitions apply' instead.",
		Args: cobra.NoArgs,
	}
	c := command.AddClient(cmd)
	out := command.AddOutput(cmd, std.Out, "table")
	yes := command.AddDiscardFlag(cmd)
	dryRun := cmd.Flags().Bool("dry-run", false, "only show what would change and what would be discarded")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		if *dryRun {
			return previewReload(cmd.Context(), std, c, out)
		}
		if !*yes {
			if err := command.ConfirmDiscards(cmd.Context(), std, c, adminapi.PreviewReload, nil); err != nil {
				return err
			}
		}
		var res adminapi.Reloaded
		if err := command.Call(cmd.Context(), c, adminapi.ReloadConfiguration, nil, &res); err != nil {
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
	for _, key := range res.Changed {
		t.Add(key + ": " + verb)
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
