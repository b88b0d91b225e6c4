package cli

import (
	"context"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin"
)

func newReloadCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reload",
		Short: "Make a running node reload its configuration",
		Long: "The effect is that of SIGHUP. Prints what changed, or the errors with their file and line. In a cluster,\n" +
			"only the node at --admin reloads, so run the command for each node.",
		Args: cobra.NoArgs,
	}
	c := addClient(cmd)
	out := addOutput(cmd, std.out, "table")
	cmd.RunE = action(func(cmd *cobra.Command, _ []string) error {
		var res admin.Reloaded
		if err := c.do(cmd.Context(), http.MethodPost, "/api/v1/reload", nil, &res); err != nil {
			return err
		}
		if res.Node == "" {
			printEscaped(std.err, "configuration reloaded\n")
		} else {
			printEscaped(std.err, "configuration reloaded on node %s; other nodes were not reloaded\n", res.Node)
		}
		for _, warning := range res.Warnings {
			printEscaped(std.err, "warning: %s\n", warning)
		}
		if len(res.NeedRestart) > 0 {
			printEscaped(std.err, "warning: these changes need a restart: %s\n", strings.Join(res.NeedRestart, ", "))
		}
		var t table
		for _, key := range res.Changed {
			t.add(key + ": changed")
		}
		for _, change := range res.QueueChanges {
			t.add(change)
		}
		return out.show(res, t, res.Changed...)
	})
	return cmd
}

// reloadRequests carries requests from the admin API to the goroutine that also handles SIGHUP, so that reloads never
// overlap. Each request is a buffered channel for the result.
type reloadRequests chan chan reloadResult

type reloadResult struct {
	admin.Reloaded
	err error
}

func (requests reloadRequests) send(ctx context.Context) (admin.Reloaded, error) {
	result := make(chan reloadResult, 1)
	for {
		select {
		case requests <- result:
			requests = nil
		case r := <-result:
			return r.Reloaded, r.err
		case <-ctx.Done():
			return admin.Reloaded{}, ctx.Err()
		}
	}
}

// warnOverridden prints a warning for each setting in which a queue differs from the configuration file.
func warnOverridden(std streams, q admin.Queue) {
	for _, key := range sortedKeys(q.Overridden) {
		outlook := "applies again at the next start, failover or reload; edit the file to keep this change"
		if key == "fifo" || key == "priority" || key == "shards" && q.Kind == "fifo" {
			outlook = "cannot be applied to an existing queue"
		}
		printEscaped(std.err, "warning: the configuration file declares %s: %s, which %s\n", key, q.Overridden[key], outlook)
	}
}
