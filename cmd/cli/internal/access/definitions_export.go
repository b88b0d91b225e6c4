package access

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func newDefinitionsExportCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "export [FILE]",
		Short: "Write the definitions to a file or to standard output",
		Args:  cobra.MaximumNArgs(1),
	}
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		res, err := command.OpenStream(cmd.Context(), c, adminapi.ExportDefinitions)
		if err != nil {
			return err
		}
		defer res.Body.Close()
		// An export of the usual size arrives whole before it replaces an earlier file.
		head, err := io.ReadAll(io.LimitReader(res.Body, adminapi.MaxDefinitionsBytes))
		if err != nil {
			return exportFailure(err)
		}
		if jsontext.Value(head).Kind() != '{' {
			return command.Failf(command.ExitCannotConnect, "no broker admin API at %s", c.Redacted())
		}
		file := io.MultiReader(bytes.NewReader(head), res.Body)
		if len(args) == 0 || args[0] == "-" {
			return copyExport(exactWriter{&command.Output{Writer: std.Out}}, file, std.Err)
		}
		f, err := os.OpenFile(args[0], os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
		if err != nil {
			return err
		}
		return errors.Join(copyExport(f, file, std.Err), f.Close())
	})
	return cmd
}

// copyExport indents an export while it arrives, because the messages of its schedules may not fit into memory.
func copyExport(w io.Writer, export io.Reader, stderr io.Writer) error {
	in := jsontext.NewDecoder(export, jsontext.AllowDuplicateNames(true))
	out := jsontext.NewEncoder(w, jsontext.AllowDuplicateNames(true), jsontext.WithIndent("  "))
	for more := true; more; more = in.StackDepth() > 0 {
		token, err := in.ReadToken()
		if err != nil {
			return exportFailure(err)
		}
		if err := out.WriteToken(token); err != nil {
			return err
		}
	}
	if out.OutputOffset() > adminapi.MaxDefinitionsBytes {
		command.PrintEscaped(stderr, "warning: an import accepts at most %s, so divide this export into several files first\n",
			command.BytesText(adminapi.MaxDefinitionsBytes))
	}
	return nil
}

func exportFailure(err error) error {
	return command.Failf(command.ExitCannotConnect, "the export is incomplete, so repeat it: %w", err)
}

// exactWriter writes with [command.Output.Exact].
type exactWriter struct{ out *command.Output }

func (w exactWriter) Write(p []byte) (int, error) { return len(p), w.out.Exact(string(p)) }
