package mosquitto

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
)

// directive is a line of a file. The zero value means that the directive is absent.
type directive struct {
	file  string
	line  int
	name  string
	value string // the rest of the line
}

// parse splits a configuration or ACL file into directives. A comment starts only in the first column.
func parse(file, text string) (all []directive) {
	number := 0
	for line := range strings.Lines(text) {
		number++
		words := strings.Fields(line)
		if len(words) == 0 || line[0] == '#' {
			continue
		}
		_, rest, _ := strings.Cut(line, words[0])
		all = append(all, directive{file, number, words[0], strings.TrimSpace(rest)})
	}
	return all
}

func (d directive) present() bool { return d.name != "" }

// word returns a word of the value, counting from 0, or "" if the value has fewer.
func (d directive) word(i int) string {
	if words := strings.Fields(d.value); i < len(words) {
		return words[i]
	}
	return ""
}

// is reports whether the value starts with one of the words. Mosquitto also writes booleans as 1 and 0.
func (d directive) is(words ...string) bool {
	first := d.word(0)
	asBoolean := map[string]string{"0": "false", "1": "true"}[first]
	return first != "" && slices.ContainsFunc(words, func(w string) bool { return w == first || w == asBoolean })
}

// position returns FILE:LINE, or only FILE for a file as a whole.
func (d directive) position() string {
	if d.line == 0 {
		return d.file
	}
	return fmt.Sprintf("%s:%d", d.file, d.line)
}

// origin describes d as the source of a setting.
func (d directive) origin() string { return "import " + d.position() }

// findings collects notes and refusals, so that all are reported at once. Neither may quote a password.
type findings struct {
	notes    []notes.Note
	refusals []refusal
}

type refusal struct {
	at  directive
	err error
}

func (f *findings) note(d directive, kind notes.Kind, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if d.present() {
		text = d.name + ": " + text
	}
	note := notes.Note{File: d.file, Line: max(d.line, 1), Kind: kind, Text: text}
	if !slices.Contains(f.notes, note) {
		f.notes = append(f.notes, note)
	}
}

// refuse records why a directive stops the start. The text should name an alternative.
func (f *findings) refuse(d directive, format string, args ...any) {
	err := fmt.Errorf("%s: %.64s: %s", d.position(), d.name, fmt.Sprintf(format, args...))
	f.refusals = append(f.refusals, refusal{d, err})
}

// err joins the refusals, one for each line.
func (f *findings) err() error {
	byPosition := func(a, b refusal) int {
		return cmp.Or(cmp.Compare(a.at.file, b.at.file), cmp.Compare(a.at.line, b.at.line))
	}
	slices.SortStableFunc(f.refusals, byPosition)
	var errs []error
	for i, r := range f.refusals {
		if i == 0 || byPosition(f.refusals[i-1], r) != 0 {
			errs = append(errs, r.err)
		}
	}
	return errors.Join(errs...)
}

// boolean returns the value of d, or otherwise if d is absent.
func (f *findings) boolean(d directive, otherwise bool) bool {
	if !d.present() {
		return otherwise
	}
	if !d.is("true", "false") {
		f.refuse(d, "invalid value %.32q: use true or false", d.word(0))
	}
	return d.is("true")
}

var leadingNumber = regexp.MustCompile(`^[-+]?[0-9]+`)

// number returns the integer at the start of d's value, or 0 if d is absent. Mosquitto ignores any text after the digits.
func (f *findings) number(d directive) int64 {
	n, err := strconv.ParseInt(leadingNumber.FindString(d.value), 10, 64)
	if err != nil && d.present() {
		f.refuse(d, "invalid number %.32q", d.word(0))
	}
	return n
}
