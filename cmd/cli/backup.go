package cli

import (
	"net/http"
	"net/url"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin"
)

const backupsPath = "/api/v1/backups"

func newBackupCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Back up a running broker",
		Long: "The broker that --admin asks keeps its backups in the folder backups of its data directory. Each is the\n" +
			"data of a broker that stands alone: 'broker --data COPY' starts one on a copy of it.",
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
		Short: "Copy all that the broker stores as it is now, while it goes on",
		Long: "The copy has all that was acknowledged before. It shares files with the broker, by hard links, so that it\n" +
			"takes little space at first, and none of the broker's is free before the backup is removed: copy it to\n" +
			"another disk, and remove it.",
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
		say(std.err, "it shares files with the broker: copy it to another disk, then 'broker backup rm %s'\n", b.Name)
		return out.show(b, t, b.Name)
	})
	return cmd
}

func newBackupListCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List the backups that a broker keeps", Args: cobra.NoArgs}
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
	return newDestructiveCommand(std, "rm NAME...", "Remove backups that a broker keeps", "remove the backup", func(cmd *cobra.Command, name string) error {
		return c.do(cmd.Context(), http.MethodDelete, backupsPath+"/"+url.PathEscape(name), nil, nil)
	})
}
