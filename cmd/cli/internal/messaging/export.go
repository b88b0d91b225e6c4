package messaging

import (
	"bufio"
	"context"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/textfile"
)

func newQueueExportCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "export NAME",
		Short: "Print messages with all their properties, for import",
		Long: "Prints one line of JSON per message, and leaves the messages in the queue.\n" +
			"The flags select messages as in 'broker queue search', so expired messages need --state expired.\n" +
			"With --history, the entries come in the order in which their messages were sent, as in a replay.\n" +
			"Damaged messages are skipped, and the exit code is then 1.",
		Example: "  broker queue export dead --source orders > dead.jsonl",
		Args:    cobra.ExactArgs(1),
	}
	s := addSearch(cmd, std, c)
	addHistory(cmd, &s.history, s.filter)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		err := s.run(cmd.Context(), args[0], func(query url.Values) (step, error) {
			var page exportPage
			op := adminapi.Operation[adminapi.None, exportPage](adminapi.ExportMessages)
			err := command.Call(cmd.Context(), c, command.WithQuery(command.At(op, args[0]), query), nil, &page)
			s.clearProgress()
			if err == nil {
				err = page.print(std.Out)
			}
			return step{len(page.Messages), page.Examined, page.Damaged, page.Next}, err
		})
		if err == nil {
			command.PrintEscaped(std.Err, "exported %d of %d messages\n", s.found, s.examined)
		}
		if err == nil && s.damaged > 0 {
			return command.Failf(command.ExitError, "the export is incomplete, because the queue has damaged messages")
		}
		return err
	})
	s.pageSize = importLines
	return cmd
}

// exportPage is an ExportList whose messages stay as the broker encoded them.
type exportPage struct {
	adminapi.ExportList
	Messages []jsontext.Value `json:"messages"`
}

// print writes one line per message.
func (p *exportPage) print(w io.Writer) error {
	var lines []byte
	for _, m := range p.Messages {
		lines = append(append(lines, m...), '\n')
	}
	_, err := printable.JSONWriter{To: w}.Write(lines)
	return err
}

// An import request has up to importLines lines. It has up to importBytes bytes, unless its only line is longer.
const (
	importLines = 1000
	importBytes = 1 << 20
)

func newQueueImportCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "import NAME [FILE]",
		Short: "Add the messages that export printed to a queue",
		Long: "Reads standard input if FILE is absent or \"-\". " +
			"Lines are imported in order, and the import stops at the first\n" +
			"line that is invalid or refused. If a FIFO queue's deduplication keeps a line out, the exit code is 6.",
		Example: "  broker queue import dead dead.jsonl",
		Args:    cobra.RangeArgs(1, 2),
	}
	from := cmd.Flags().Int("from-line", 1, "skip the lines before line `N`, to continue an import that failed")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if *from < 1 {
			return command.Failf(command.ExitUsage, "--from-line must be positive, got %d", *from)
		}
		in := std.In
		if len(args) == 2 && args[1] != "-" {
			f, err := os.Open(args[1])
			if err != nil {
				return command.Fail(command.ExitUsage, err)
			}
			defer f.Close()
			in = f
		}
		im := importer{client: c, queue: args[0], warnings: std.Err, line: 1}
		err := im.run(cmd.Context(), textfile.NewReader(in), *from)
		fmt.Fprintf(std.Out, "imported %d messages\n", im.imported)
		if err == nil && im.duplicates > 0 {
			return command.Failf(command.ExitConflict,
				"%d duplicates were not imported; to add them anyway, change their dedup_id and import those lines",
				im.duplicates)
		}
		return err
	})
	return cmd
}

// importer sends the lines of an import.
type importer struct {
	client   *command.Client
	queue    string
	warnings io.Writer

	line                 int // number of the first line that has not been imported or skipped
	imported, duplicates int
}

func (im *importer) run(ctx context.Context, in io.Reader, from int) error {
	scanner := bufio.NewScanner(in)
	scanner.Split(textfile.ScanLines())
	scanner.Buffer(make([]byte, importBytes), adminapi.MaxImportBytes)
	var batch adminapi.Lines
	lines := 0
	for scanner.Scan() && scanner.Err() == nil { // after an error, the last line is incomplete
		if im.line < from {
			im.line++
			continue
		}
		if lines == importLines || len(batch)+len(scanner.Bytes()) >= importBytes {
			if err := im.send(ctx, batch, lines); err != nil {
				return err
			}
			batch = nil
			lines = 0
		}
		batch = append(append(batch, scanner.Bytes()...), '\n')
		lines = lines + 1
	}
	if err := im.send(ctx, batch, lines); err != nil {
		return err
	}
	if err := scanner.Err(); errors.Is(err, bufio.ErrTooLong) {
		return im.stopped(command.Failf(command.ExitUsage, "longer than %d bytes", adminapi.MaxImportBytes))
	} else if err != nil {
		return im.stopped(err)
	}
	return nil
}

// send imports the given number of lines, which start at im.line.
func (im *importer) send(ctx context.Context, body adminapi.Lines, lines int) error {
	if lines == 0 {
		return nil
	}
	var res adminapi.ImportResult
	err := command.Call(ctx, im.client, command.At(adminapi.ImportMessages, im.queue), body, &res)
	if command.HasExitCode(err, command.ExitUsage) || command.HasExitCode(err,
		command.ExitNotFound) || command.HasExitCode(err, command.ExitUnauthorized) {
		return im.stopped(err)
	} else if err != nil {
		return fmt.Errorf("%w\nlines %d to %d may or may not have been imported, and later lines were not; "+
			"search the queue for their IDs, then continue with --from-line",
			err, im.line, im.line+lines-1)
	}
	im.imported = im.imported + res.Imported
	im.duplicates = im.duplicates + len(res.Duplicates)
	im.warn(res.Duplicates, "not imported, because the queue has seen the deduplication ID in the last 5 minutes")
	im.warn(res.Expired, "imported, but already expired; remove expires_at to keep such a message")
	if res.Error != nil {
		im.line += res.FailedLine - 1
		code := command.ExitError
		if res.Error.Code == "bad_request" || res.Error.Code == "invalid_argument" {
			code = command.ExitUsage
		}
		return im.stopped(command.Failf(code, "%s", res.Error.Message))
	}
	im.line += lines
	return nil
}

// warn reports what became of some lines of the current request.
func (im *importer) warn(lines []int, what string) {
	var numbers []string
	for _, n := range lines {
		numbers = append(numbers, fmt.Sprint(im.line+n-1))
	}
	if len(lines) > 0 {
		command.PrintEscaped(im.warnings, "line %s: %s\n", strings.Join(numbers, ", "), what)
	}
}

// stopped returns the error of an import that ends before im.line.
func (im *importer) stopped(err error) error {
	return fmt.Errorf("line %d: %w\nline %[1]d and later lines were not imported; "+
		"correct the problem, then continue with --from-line %[1]d", im.line, err)
}
