package cli

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/leasemq/broker/internal/printable"
)

// output prints a command's results in the format selected by -o.
type output struct {
	format string
	w      io.Writer
}

// addOutput adds the -o flag.
func addOutput(cmd *cobra.Command, w io.Writer, defaultFormat string) *output {
	o := &output{w: w}
	cmd.Flags().StringVarP(&o.format, "output", "o", defaultFormat, "output `FORMAT`: table, json, yaml or name")
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if formats := []string{"table", "json", "yaml", "name"}; !slices.Contains(formats, o.format) {
			return fmt.Errorf("invalid --output format %q: use one of %s", o.format, strings.Join(formats, ", "))
		}
		return nil
	}
	return o
}

// show prints a result in the format selected by -o. Each format uses one of the arguments:
//   - The json and yaml formats print value.
//   - The table format prints t.
//   - The name format prints names.
func (o *output) show(value any, t table, names ...string) error {
	switch o.format {
	case "json":
		return o.json(value, jsontext.WithIndent("  "))
	case "yaml":
		b, err := json.Marshal(value, json.Deterministic(true))
		if err != nil {
			return err
		}
		if b, err = yaml.JSONToYAML(b); err != nil {
			return err
		}
		if bytes.ContainsFunc(b, func(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\t' }) {
			// The output contains a raw control character. YAML requires such characters to be escaped, but the YAML
			// library does not escape them. Print JSON instead, which is also valid YAML.
			return o.json(value, jsontext.WithIndent("  "))
		}
		_, err = o.w.Write(b)
		return err
	case "name":
		return o.exact(lines(names))
	}
	return t.write(o.w)
}

// exact prints text unchanged to a file or pipe. On a terminal, it escapes control characters other than newlines and
// tabs.
func (o *output) exact(text string) error {
	if isTerminal(o.w) {
		text = printable.Escape(text, "\n\t")
	}
	_, err := io.WriteString(o.w, text)
	return err
}

// stream prints one result for a command that prints its results as they arrive. Depending on -o, the output is a line
// of JSON, a YAML document or just the name.
func (o *output) stream(value any, name string) error {
	switch o.format {
	case "json":
		return o.json(value)
	case "yaml":
		if _, err := io.WriteString(o.w, "---\n"); err != nil {
			return err
		}
	}
	return o.show(value, table{}, name)
}

func (o *output) json(value any, options ...json.Options) error {
	b, err := json.Marshal(value, append(options, json.Deterministic(true))...)
	if err != nil {
		return err
	}
	_, err = printable.JSONWriter{To: o.w}.Write(append(b, '\n'))
	return err
}

func lines(list []string) string {
	if len(list) == 0 {
		return ""
	}
	return strings.Join(list, "\n") + "\n"
}

// printEscaped prints a human-readable message with control characters escaped.
func printEscaped(w io.Writer, format string, args ...any) {
	// There is nowhere to report a failure.
	_, _ = io.WriteString(w, printable.Escape(fmt.Sprintf(format, args...), "\n\t"))
}

// table is text in columns.
type table struct {
	header []string
	rows   [][]string
}

func (t *table) add(row ...string) { t.rows = append(t.rows, row) }

// maxAlignedCell is the width above which a cell ends the alignment of its row. Every other row would be padded to it.
const maxAlignedCell = 300

func (t table) write(w io.Writer) error {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	if t.header != nil {
		fmt.Fprintln(tw, strings.Join(t.header, "\t"))
	}
	for _, row := range t.rows {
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

// isTerminal reports whether stream is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// warn prints the warnings that are not empty.
func warn(w io.Writer, warnings ...string) {
	for _, warning := range warnings {
		if warning != "" {
			printEscaped(w, "warning: %s\n", warning)
		}
	}
}
