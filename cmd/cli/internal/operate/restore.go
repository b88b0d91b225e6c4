package operate

import (
	"context"
	"io"
	"log/slog"
	"os"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node/offline"
)

// NewRestoreCommand returns the command "broker restore".
func NewRestoreCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "restore SOURCE --data DIR",
		Short: "Put a backup into the data directory of a stopped broker",
		Long: "SOURCE is an archive from 'broker backup download', or - for standard input. It can also be a directory:\n" +
			"a backup, a salvaged store or the data of a stopped standalone broker. Nothing changes unless the whole\n" +
			"backup is intact. For a cluster or a shard, restore one broker with --node, and start the other nodes\n" +
			"with empty data directories. On a database, that broker replaces the cluster's data there when it starts.",
		Example: "  broker restore monday.tar --data /var/lib/leasemq\n" +
			"  broker restore - --data /data --node a < monday.tar",
		Args: cobra.ExactArgs(1),
	}
	var yes bool
	r := offline.Restore{Logger: slog.New(slog.NewTextHandler(std.Err, &slog.HandlerOptions{Level: slog.LevelError}))}
	cmd.Flags().StringVar(&r.Dir, "data", "", "the data directory `DIR` to restore into")
	cmd.Flags().StringVar(&r.Node, "node", "",
		"prepare DIR for the broker `NAME`, as the first node of a new cluster or shard")
	cmd.Flags().BoolVarP(&yes, "yes", "y", false,
		"if DIR is not empty, move its contents to DIR/replaced-TIME without asking")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if r.Dir == "" {
			return command.Failf(command.ExitUsage, "--data is required: pass the data directory to restore into")
		}
		if cmd.Flags().Changed("node") && !configs.ValidNodeName(r.Node) {
			return command.Failf(command.ExitUsage, "--node %q is not a valid value of node.name", r.Node)
		}
		r.Confirm = func() error {
			if yes {
				return nil
			}
			return command.Confirm(std, "replace the existing data in "+r.Dir)
		}
		if err := restore(cmd.Context(), &r, args[0], std); err != nil {
			return err
		}
		if r.Replaced != "" {
			command.PrintEscaped(std.Err,
				"moved the previous data to %s; delete it once you no longer need it\n", r.Replaced)
		}
		command.PrintEscaped(std.Err, "restored the backup to %s\n", r.Dir)
		command.PrintEscaped(std.Err, "this also restores access rights: "+
			"users, access keys, permissions, quotas and policies are as in the backup; repeat any later revocation\n")
		if r.Expiring > 0 {
			command.PrintEscaped(std.Err,
				"warning: %d messages are past their queue's retention, or will be within an hour\n"+
					"the broker keeps them for node.expiry_grace (default 1h) after it starts; "+
					"to keep them longer, run 'broker queue set NAME --retention 0s'\n", r.Expiring)
		}
		if r.Node != "" {
			command.PrintEscaped(std.Err, "start node %s on it, and the other nodes with empty data directories "+
				"(in a sharded cluster, only those of shard %d)\n", r.Node, r.Shard)
			command.PrintEscaped(std.Err,
				"with cluster.database_url, that start discards the cluster's data in the database; "+
					"keep this directory until the node is ready\n")
			command.PrintEscaped(std.Err,
				"then log in with the nodes' admin token, and run 'broker definitions apply -c CONFIG'; "+
					"until then, the credentials in their files have no effect\n")
		}
		return nil
	})
	return cmd
}

func restore(ctx context.Context, r *offline.Restore, source string, std command.Streams) error {
	in := std.In
	meter := newProgress(std.Err, "read", 0)
	if source != "-" {
		f, err := os.Open(source)
		if err != nil {
			return err
		}
		defer f.Close()
		info, err := f.Stat()
		if err != nil {
			return err
		} else if info.IsDir() {
			return r.FromDirectory(ctx, source)
		}
		in = f
		meter.total = info.Size()
	} else if command.IsTerminal(in) {
		return command.Failf(command.ExitUsage, "standard input is a terminal; redirect it from an archive")
	}
	// A read from standard input cannot be interrupted, so leave it to a goroutine that may block until the process exits.
	piped, out := io.Pipe()
	go func() {
		_, err := io.Copy(out, in)
		out.CloseWithError(err)
	}()
	defer piped.Close()
	defer context.AfterFunc(ctx, func() { out.CloseWithError(ctx.Err()) })()
	return r.FromArchive(ctx, io.TeeReader(piped, meter))
}
