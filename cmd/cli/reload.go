package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func newReloadCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reload",
		Short: "Make a running node reload its configuration",
		Long: "The effect is that of SIGHUP. Prints what changed, or the errors with their file and line. In a cluster,\n" +
			"reload each node; " +
			"users, keys, roles, permissions, quotas and policies need 'broker definitions apply' instead.",
		Args: cobra.NoArgs,
	}
	c := addClient(cmd)
	out := addOutput(cmd, std.out, "table")
	yes := addDiscardFlag(cmd)
	dryRun := cmd.Flags().Bool("dry-run", false, "only show what would change and what would be discarded")
	cmd.RunE = action(func(cmd *cobra.Command, _ []string) error {
		if *dryRun {
			return previewReload(cmd.Context(), std, c, out)
		}
		if !*yes {
			if err := confirmDiscards(cmd.Context(), std, c, adminapi.PreviewReload, nil); err != nil {
				return err
			}
		}
		var res adminapi.Reloaded
		if err := call(cmd.Context(), c, adminapi.ReloadConfiguration, nil, &res); err != nil {
			return err
		}
		t := describeReload(std, res, "changed")
		what := "configuration"
		if res.NoFile {
			what = "any user, ACL and TLS files were"
		}
		if res.Node != "" {
			printEscaped(std.err, "%s reloaded on node %s only\n", what, res.Node)
		} else if len(res.Errors) == 0 {
			printEscaped(std.err, "%s reloaded\n", what)
		}
		if err := out.show(res, t, res.Changed...); err != nil || len(res.Errors) == 0 {
			return err
		}
		return failf(exitUsage, "only part of the configuration was applied: %s", strings.Join(res.Errors, "; "))
	})
	return cmd
}

// describeReload prints the warnings of a reload, and returns its changes. The verb follows each setting's key.
func describeReload(std streams, res adminapi.Reloaded, verb string) table {
	if res.NoFile {
		printEscaped(std.err, "no configuration file is in use; to use one, restart the broker with --config FILE\n")
	}
	warn(std.err, res.Warnings...)
	warn(std.err, res.Hints...)
	if len(res.NeedRestart) > 0 {
		printEscaped(std.err, "warning: these changes need a restart: %s\n", strings.Join(res.NeedRestart, ", "))
	}
	var t table
	for _, key := range res.Changed {
		t.add(key + ": " + verb)
	}
	for _, change := range res.QueueChanges {
		t.add(change)
	}
	return t
}

func previewReload(ctx context.Context, std streams, c *client, out *output) error {
	var preview adminapi.ReloadPreview
	if err := call(ctx, c, adminapi.PreviewReload, nil, &preview); err != nil {
		return err
	}
	res := preview.Result
	t := describeReload(std, res, "would change")
	if len(t.rows) == 0 {
		t.add("no setting, queue or binding would change")
	}
	if err := out.show(preview, t, res.Changed...); err != nil {
		return err
	}
	if out.format == "table" {
		if what := announcePreview(std.out, preview); what != "" {
			printEscaped(std.out, "the reload would %s\n", what)
		}
	}
	printEscaped(std.err, "dry run: nothing was changed\n")
	if len(res.Errors) > 0 {
		return failf(exitUsage, "only part of the configuration would be applied: %s", strings.Join(res.Errors, "; "))
	}
	return nil
}
