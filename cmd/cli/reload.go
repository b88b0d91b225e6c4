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
		Long:  "The effect is that of SIGHUP. In a cluster, only the node at --admin reloads.",
		Args:  cobra.NoArgs,
	}
	c := addClient(cmd)
	cmd.RunE = action(func(cmd *cobra.Command, _ []string) error {
		var res admin.Reloaded
		if err := c.do(cmd.Context(), http.MethodPost, "/api/v1/reload", nil, &res); err != nil {
			return err
		}
		printEscaped(std.err, "configuration reloaded\n")
		if len(res.NeedRestart) > 0 {
			printEscaped(std.err, "warning: these changes need a restart: %s\n", strings.Join(res.NeedRestart, ", "))
		}
		return nil
	})
	return cmd
}

// reloadRequests carries requests from the admin API to the goroutine that also handles SIGHUP, so that reloads never
// overlap. Each request is a buffered channel for the result.
type reloadRequests chan chan reloadResult

type reloadResult struct {
	needRestart []string
	err         error
}

func (requests reloadRequests) send(ctx context.Context) ([]string, error) {
	result := make(chan reloadResult, 1)
	for {
		select {
		case requests <- result:
			requests = nil
		case r := <-result:
			return r.needRestart, r.err
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
