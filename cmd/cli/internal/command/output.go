package command

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/yamltext"
)

// Output prints a command's results in the format selected by -o.
type Output struct {
	Format string
	Writer io.Writer
}

// AddOutput adds the -o flag.
func AddOutput(cmd *cobra.Command, w io.Writer, defaultFormat string) *Output {
	o := &Output{Writer: w}
	cmd.Flags().StringVarP(&o.Format, "output", "o", defaultFormat, "output `FORMAT`: table, json, yaml or name")
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if formats := []string{"table", "json", "yaml", "name"}; !slices.Contains(formats, o.Format) {
			return fmt.Errorf("invalid --output format %q: use one of %s", o.Format, strings.Join(formats, ", "))
		}
		return nil
	}
	return o
}

// Show prints a result in the format selected by -o. Each format uses one of the arguments:
//   - The json and yaml formats print value.
//   - The table format prints t.
//   - The name format prints names.
func (o *Output) Show(value any, t Table, names ...string) error {
	switch o.Format {
	case "json":
		return o.json(value, jsontext.WithIndent("  "))
	case "yaml":
		b, err := yamltext.Marshal(value)
		if err != nil {
			return err
		}
		_, err = o.Writer.Write(b)
		return err
	case "name":
		return o.Exact(Lines(names))
	}
	return t.Write(o.Writer)
}

// Exact prints text unchanged to a file or pipe. On a terminal, it escapes control characters other than newlines and
// tabs.
func (o *Output) Exact(text string) error {
	if IsTerminal(o.Writer) {
		text = printable.Escape(text, "\n\t")
	}
	_, err := io.WriteString(o.Writer, text)
	return err
}

// Stream prints one result for a command that prints its results as they arrive. Depending on -o, the output is a line
// of JSON, a YAML document or just the name.
func (o *Output) Stream(value any, name string) error {
	switch o.Format {
	case "json":
		return o.json(value)
	case "yaml":
		if _, err := io.WriteString(o.Writer, "---\n"); err != nil {
			return err
		}
	}
	return o.Show(value, Table{}, name)
}

func (o *Output) json(value any, options ...json.Options) error {
	b, err := json.Marshal(value, append(options, json.Deterministic(true))...)
	if err != nil {
		return err
	}
	_, err = printable.JSONWriter{To: o.Writer}.Write(append(b, '\n'))
	return err
}

// Lines ends each string with a newline and joins them.
func Lines(list []string) string {
	if len(list) == 0 {
		return ""
	}
	return strings.Join(list, "\n") + "\n"
}

// PrintEscaped prints a human-readable message with control characters escaped.
func PrintEscaped(w io.Writer, format string, args ...any) {
	// There is nowhere to report a failure.
	_, _ = io.WriteString(w, printable.Escape(fmt.Sprintf(format, args...), "\n\t"))
}

// Table is text in columns.
type Table struct {
	Header []string
	Rows   [][]string
}

// Add appends a row.
func (t *Table) Add(row ...string) { t.Rows = append(t.Rows, row) }

// maxAlignedCell is the width above which a cell ends the alignment of its row. Every other row would be padded to it.
const maxAlignedCell = 300

// Write prints the table with aligned columns and escaped control characters.
func (t Table) Write(w io.Writer) error {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	if t.Header != nil {
		fmt.Fprintln(tw, strings.Join(t.Header, "\t"))
	}
	for _, row := range t.Rows {
		cells := make([]string, len(row))
		for i, cell := range row {
			cells[i] = printable.Escape(cell, "")
		}
		if i := slices.IndexFunc(cells, func(cell string) bool { return len(cell) > maxAlignedCell }); i >= 0 {
			cells = append(cells[:i], strings.Join(cells[i:], "  "))
		}
		fmt.Fprintln(tw, strings.Join(cells, "\t"))
	}
	return tw.Flush()
}

// IsTerminal reports whether stream is a terminal.
func IsTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// Warn prints the warnings that are not empty.
func Warn(w io.Writer, warnings ...string) {
	for _, warning := range warnings {
		if warning != "" {
			PrintEscaped(w, "warning: %s\n", warning)
		}
	}
}
