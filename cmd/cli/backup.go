package cli

import (
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin"
)

const backupsPath = "/api/v1/backups"

func newBackupCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Back up a running broker",
		Long: "Backups are stored in the backups folder of the broker's data directory. Each is the data directory\n" +
			"of a standalone broker: to restore one, copy it and run 'broker --data COPY'. In a sharded cluster, a\n" +
			"backup covers only the shard of the node at --admin; restore it with 'broker cluster adopt'.",
		Args: onlyCommands,
		RunE: action(needSubcommand),
	}
	c := addClient(cmd)
	cmd.AddCommand(newBackupCreateCommand(std, c), newBackupListCommand(std, c), newBackupRemoveCommand(std, c))
	return cmd
}

func newBackupCreateCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a backup without stopping the broker",
		Long: "The backup includes every write acknowledged so far. It uses hard links, so it takes little space at\n" +
			"first, but the broker cannot reclaim the linked files while it exists. Copy it to another disk, then\n" +
			"remove it.",
		Args: cobra.ExactArgs(1),
	}
	out := addOutput(cmd, std.out, "table")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		var b admin.Backup
		if err := c.do(cmd.Context(), http.MethodPost, backupsPath, admin.BackupRequest{Name: args[0]}, &b); err != nil {
			return err
		}
		t := table{}
		t.add("name", b.Name)
		t.add("path", b.Path)
		t.add("size", bytesText(b.Bytes))
		if b.Shard != 0 {
			t.add("shard", strconv.Itoa(b.Shard))
		}
		printEscaped(std.err, "the backup shares files with the broker: copy it to another disk, then run 'broker backup rm %s'\n", b.Name)
		return out.show(b, t, b.Name)
	})
	return cmd
}

func newBackupListCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List backups", Args: cobra.NoArgs}
	out := addOutput(cmd, std.out, "table")
	cmd.RunE = action(func(cmd *cobra.Command, _ []string) error {
		list := admin.BackupList{Backups: []admin.Backup{}}
		if err := c.do(cmd.Context(), http.MethodGet, backupsPath, nil, &list); err != nil {
			return err
		}
		t := table{header: []string{"NAME", "CREATED", "SIZE", "PATH"}}
		var names []string
		for _, b := range list.Backups {
			names = append(names, b.Name)
			t.add(b.Name, b.CreatedAt.Format(time.RFC3339), bytesText(b.Bytes), b.Path)
		}
		return out.show(list.Backups, t, names...)
	})
	return cmd
}

func newBackupRemoveCommand(std streams, c *client) *cobra.Command {
	return newDestructiveCommand(std, "rm NAME...", "Remove backups", "remove the backup", func(cmd *cobra.Command, name string) error {
		return c.do(cmd.Context(), http.MethodDelete, backupsPath+"/"+url.PathEscape(name), nil, nil)
	})
}
