package cli

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"unicode"
	"unicode/utf8"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"
	"golang.org/x/term"
)

// output writes the data of a command in the form that -o names.
type output struct {
	form string
	w    io.Writer
}

// addOutput gives cmd the flag -o.
func addOutput(cmd *cobra.Command, w io.Writer, standard string) *output {
	o := &output{w: w}
	cmd.Flags().StringVarP(&o.form, "output", "o", standard, "`FORMAT` of the data: table, json, yaml or name")
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if forms := []string{"table", "json", "yaml", "name"}; !slices.Contains(forms, o.form) {
			return fmt.Errorf("--output is %q, not one of %s", o.form, strings.Join(forms, ", "))
		}
		return nil
	}
	return o
}

// show writes value as JSON or YAML, or t, or the names alone.
func (o *output) show(value any, t table, names ...string) error {
	switch o.form {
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
			// YAML has them only escaped, which the library does not do. JSON is YAML.
			return o.json(value, jsontext.WithIndent("  "))
		}
		_, err = o.w.Write(b)
		return err
	case "name":
		return o.exact(lines(names))
	}
	return t.write(o.w)
}

// exact writes a text as it is, but to a terminal what that can show.
func (o *output) exact(text string) error {
	if isTerminal(o.w) {
		text = printable(text, "\n\t")
	}
	_, err := io.WriteString(o.w, text)
	return err
}

// stream writes one of many values: as JSON on a line of its own, as a document of YAML,
// or its name.
func (o *output) stream(value any, name string) error {
	switch o.form {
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
	// These controls may stand in JSON as they are, and a terminal obeys them.
	b = regexp.MustCompile(`[\x7f-\x{9f}]`).ReplaceAllFunc(b, func(control []byte) []byte {
		return fmt.Appendf(nil, `\u%04x`, []rune(string(control))[0])
	})
	_, err = o.w.Write(append(b, '\n'))
	return err
}

func lines(list []string) string {
	if len(list) == 0 {
		return ""
	}
	return strings.Join(list, "\n") + "\n"
}

// say writes a message for people.
func say(w io.Writer, format string, args ...any) {
	_, _ = io.WriteString(w, printable(fmt.Sprintf(format, args...), "\n\t")) // nobody could be told
}

// printable returns s with what a terminal would obey or not show escaped. Characters of
// keep stay.
func printable(s, keep string) string {
	var b strings.Builder
	for len(s) > 0 {
		r, n := utf8.DecodeRuneInString(s)
		if valid := r != utf8.RuneError || n > 1; valid && (strconv.IsPrint(r) || strings.ContainsRune(keep, r)) {
			b.WriteString(s[:n])
		} else {
			b.WriteString(strings.Trim(strconv.Quote(s[:n]), `"`))
		}
		s = s[n:]
	}
	return b.String()
}

// table is text in columns.
type table struct {
	header []string
	rows   [][]string
}

func (t *table) add(row ...string) { t.rows = append(t.rows, row) }

func (t table) write(w io.Writer) error {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	if t.header != nil {
		fmt.Fprintln(tw, strings.Join(t.header, "\t"))
	}
	for _, row := range t.rows {
		cells := make([]string, len(row))
		for i, cell := range row {
			cells[i] = printable(cell, "")
		}
		fmt.Fprintln(tw, strings.Join(cells, "\t"))
	}
	return tw.Flush()
}

// isTerminal tells whether a stream is one that a person sits at.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// bytesText writes a number of bytes for people.
func bytesText(n int64) string {
	const units = "KMGTPE"
	if n < 1024 {
		return fmt.Sprint(n)
	}
	v, i := float64(n)/1024, 0
	for v >= 1024 && i < len(units)-1 {
		v, i = v/1024, i+1
	}
	return fmt.Sprintf("%.1f%ci", v, units[i])
}
