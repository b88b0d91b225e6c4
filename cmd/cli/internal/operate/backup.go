package operate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/archive"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/printable"
)

// NewBackupCommand returns the command "broker backup".
func NewBackupCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Back up a running broker",
		Long: "'download' saves a backup as one file on this machine. The other commands manage backups in the broker's\n" +
			"data directory. 'broker restore' accepts both kinds. In a sharded cluster, a backup covers only the shard\n" +
			"of the node at --admin.",
		Args: command.OnlyCommands,
		RunE: command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	cmd.AddCommand(
		newBackupDownloadCommand(std, c),
		newBackupCreateCommand(std, c),
		newBackupListCommand(std, c),
		newBackupRemoveCommand(std, c),
	)
	return cmd
}

func newBackupDownloadCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "download FILE",
		Short: "Save a new backup as an archive",
		Long: "The archive includes every write acknowledged so far. FILE is created or replaced only once the archive is\n" +
			"complete and verified. With - as FILE, the archive goes to standard output: check the exit code.",
		Example: "  broker backup download monday.tar\n  broker backup download - | gzip > monday.tar.gz",
		Args:    cobra.ExactArgs(1),
	}
	keep := cmd.Flags().Uint8("keep", 1, "keep `N` archives, by renaming earlier ones to FILE.1, FILE.2 and so on")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		path := args[0]
		switch info, err := os.Lstat(path); {
		case *keep == 0, *keep > 1 && path == "-":
			return command.Failf(command.ExitUsage, "--keep needs a file name and a number from 1 to 255")
		case path == "-" && command.IsTerminal(std.Out):
			return command.Failf(command.ExitUsage,
				"standard output is a terminal; redirect it, or turn off the terminal of docker or kubectl")
		case path == "-":
			return download(cmd.Context(), c, std.Out, std.Err)
		case err == nil && !info.Mode().IsRegular():
			return command.Failf(command.ExitUsage,
				"%s is not a regular file; name a file, or use - for standard output", path)
		}
		f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".partial-")
		if err != nil {
			return err
		}
		defer os.Remove(f.Name())
		if err = download(cmd.Context(), c, f, std.Err); err == nil {
			err = f.Sync()
		}
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
		return rotate(f.Name(), path, int(*keep))
	})
	return cmd
}

// download writes a new backup to w, and verifies it on the way.
func download(ctx context.Context, c *command.Client, w, stderr io.Writer) error {
	if err := c.ChooseAndName(ctx, command.Needs{Primary: true, Store: true}); err != nil {
		return err
	}
	res, err := command.OpenStream(ctx, c, adminapi.DownloadBackup)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if warning := res.Header.Get(adminapi.BackupWarningHeader); warning != "" {
		command.PrintEscaped(stderr, "warning: %s\n", warning)
	}
	meter := newProgress(stderr, "downloaded", res.ContentLength)
	if err := archive.Check(io.TeeReader(res.Body, io.MultiWriter(w, meter))); err != nil {
		return fmt.Errorf("the download failed after %s: %w", command.BytesText(meter.done), err)
	}
	command.PrintEscaped(stderr, "downloaded and verified %s\n", command.BytesText(meter.done))
	return nil
}

// rotate durably renames a new file to path, and keeps up to keep-1 earlier files as path.1, path.2 and so on.
func rotate(file, path string, keep int) error {
	names := []string{file, path}
	for i := 1; i < keep; i++ {
		names = append(names, path+"."+strconv.Itoa(i))
	}
	for i := keep; i > 0; i-- {
		if err := os.Rename(names[i-1], names[i]); err != nil && (i == 1 || !errors.Is(err, fs.ErrNotExist)) {
			return err
		}
	}
	return fsync.Dir(filepath.Dir(path))
}

// progressInterval is the time between the lines that a progress prints.
const progressInterval = 2 * time.Second

// progress counts the bytes written to it, and reports them from time to time.
type progress struct {
	out         io.Writer
	verb        string
	done, total int64 // total is not positive if it is unknown
	printed     time.Time
}

func newProgress(out io.Writer, verb string, total int64) *progress {
	return &progress{out: out, verb: verb, total: total, printed: time.Now()}
}

func (p *progress) Write(b []byte) (int, error) {
	p.done += int64(len(b))
	if time.Since(p.printed) >= progressInterval {
		text := command.BytesText(p.done)
		p.printed = time.Now()
		if p.total > 0 {
			text += " of " + command.BytesText(p.total)
		}
		command.PrintEscaped(p.out, "%s %s\n", p.verb, text)
	}
	return len(b), nil
}

func newBackupCreateCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a backup without stopping the broker",
		Long: "The backup includes every write acknowledged so far. It hard-links the files that hold no deleted\n" +
			"data, and the broker cannot reclaim those while it exists. Copy it to another disk, then remove it.",
		Args: cobra.ExactArgs(1),
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if err := c.ChooseAndName(cmd.Context(), command.Needs{Store: true}); err != nil {
			return err
		}
		var b adminapi.Backup
		req := adminapi.BackupRequest{Name: args[0]}
		if err := command.Call(cmd.Context(), c, adminapi.CreateBackup, req, &b); err != nil {
			return err
		}
		if b.Warning != "" {
			command.PrintEscaped(std.Err, "warning: %s\n", b.Warning)
		}
		t := command.Table{}
		t.Add("name", b.Name)
		t.Add("path", b.Path)
		t.Add("size", command.BytesText(b.Bytes))
		if b.Shard != 0 {
			t.Add("shard", strconv.Itoa(b.Shard))
		}
		command.PrintEscaped(std.Err,
			"the backup shares files with the broker: copy it to another disk, then run %s\n",
			printable.Hint("broker", "backup", "rm", "--", b.Name))
		return out.Show(b, t, b.Name)
	})
	return cmd
}

func newBackupListCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List backups", Args: cobra.NoArgs}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		if err := c.ChooseAndName(cmd.Context(), command.Needs{Store: true}); err != nil {
			return err
		}
		list := adminapi.BackupList{Backups: []adminapi.Backup{}}
		if err := command.Call(cmd.Context(), c, adminapi.ListBackups, nil, &list); err != nil {
			return err
		}
		t := command.Table{Header: []string{"NAME", "CREATED", "SIZE", "PATH"}}
		var names []string
		for _, b := range list.Backups {
			names = append(names, b.Name)
			t.Add(b.Name, b.CreatedAt.Format(time.RFC3339), command.BytesText(b.Bytes), b.Path)
		}
		return out.Show(list.Backups, t, names...)
	})
	return cmd
}

func newBackupRemoveCommand(std command.Streams, c *command.Client) *cobra.Command {
	remove := func(cmd *cobra.Command, name string) error {
		return command.Call(cmd.Context(), c, command.At(adminapi.DeleteBackup, name), nil, nil)
	}
	cmd := command.NewDestructiveCommand(std, "rm NAME...", "Remove backups", "remove the backup", nil, remove)
	// Name the node before the prompt, because several nodes can have a backup with the same name.
	cmd.PreRunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		return c.ChooseAndName(cmd.Context(), command.Needs{Store: true})
	})
	return cmd
}
