package configs

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"

	"github.com/leasemq/broker/internal/textfile"
)

// Document is a configuration file as it was written, from which a program can derive another file. Unlike [Load], it
// neither expands $CONFIG_DIR nor reads the files that the settings name.
type Document struct {
	name     string
	lines    []string
	root     ast.Node // nil if the file has no settings
	config   Config
	defaults Config
}

// ParseDocument parses the text of a configuration file. The name is used in errors.
func ParseDocument(name, text string, sections ...Section) (*Document, error) {
	text = string(textfile.NormalizeLines([]byte(text)))
	b := newBuilder(&Loaded{Config: Default(sections...)})
	d := decoder{builder: b, source: name, keepConfigDir: true}
	root := d.parse(text)
	if root != nil {
		d.mapping(b.fields, "", "", root, d.setting)
	}
	if err := errors.Join(b.errs...); err != nil {
		return nil, err
	}
	lines := slices.Collect(strings.Lines(strings.TrimRight(text, "\n") + "\n"))
	return &Document{name: name, lines: lines, root: root, config: b.out.Config, defaults: Default(sections...)}, nil
}

// Config returns a copy of the document's settings.
func (d *Document) Config() Config { return d.config.With() }

// Format returns a file that has the settings c, including their secrets. As far as possible, it keeps the document's
// comments, and the text of the settings that have not changed.
func (d *Document) Format(c Config) (string, error) {
	if root, ok := d.root.(*ast.MappingNode); ok && !root.IsFlowStyle {
		e := editor{document: d, config: c, pending: differences(d.config, c)}
		if text := e.section(root, "", 0, len(d.lines)); d.yields(text, c) {
			return text, nil
		}
	}
	comments, _ := splitComments(d.lines)
	text := comments + formatSettings(c, differences(d.defaults, c), "", "")
	if !d.yields(text, c) {
		return "", fmt.Errorf("%s has a value that cannot be written back as YAML", d.name)
	}
	return text, nil
}

// yields reports whether text has exactly the settings c.
func (d *Document) yields(text string, c Config) bool {
	parsed, err := ParseDocument(d.name, text, d.defaults.Sections()...)
	return err == nil && len(differences(parsed.config, c)) == 0
}

// editor rewrites the lines of the settings that differ between a document and a configuration.
type editor struct {
	document *Document
	config   Config
	pending  []Field // the changed settings that are not written yet
}

// section returns the new text of the lines from start to end, which hold the block mapping m. The keys of m are
// relative to prefix.
func (e *editor) section(m *ast.MappingNode, prefix string, start, end int) string {
	lines := e.document.lines
	bounds := make([]int, 0, len(m.Values)+1)
	for _, entry := range m.Values {
		bounds = append(bounds, min(max(entry.Key.GetToken().Position.Line-1, start), end))
	}
	bounds = append(bounds, end)
	if !slices.IsSorted(bounds) || bounds[0] == end {
		return "" // the parser has miscounted, and Format will notice
	}
	first := lines[bounds[0]]
	indent := first[:len(first)-len(strings.TrimLeft(first, " "))]

	text := strings.Join(lines[start:bounds[0]], "")
	for i, entry := range m.Values {
		key := prefix + entry.Key.GetToken().Value
		own := lines[bounds[i]:bounds[i+1]]
		within := func(f Field) bool { return strings.HasPrefix(f.Key+".", key+".") }
		nested, isMapping := entry.Value.(*ast.MappingNode)
		switch {
		case !slices.ContainsFunc(e.pending, within):
			text += strings.Join(own, "")
		case isMapping && !nested.IsFlowStyle && hasSection(e.config.Fields(), key):
			text += e.section(nested, key+".", bounds[i], bounds[i+1])
		default:
			e.pending = slices.DeleteFunc(e.pending, within)
			set := slices.DeleteFunc(differences(e.document.defaults, e.config), func(f Field) bool { return !within(f) })
			inner, trailing := splitComments(own)
			text += strings.TrimSuffix(inner, trailing) + formatSettings(e.config, set, prefix, indent) + trailing
		}
	}

	var added []Field
	e.pending = slices.DeleteFunc(e.pending, func(f Field) bool {
		belongs := strings.HasPrefix(f.Key, prefix)
		if belongs {
			added = append(added, f)
		}
		return belongs
	})
	_, trailing := splitComments(slices.Collect(strings.Lines(text)))
	return strings.TrimSuffix(text, trailing) + formatSettings(e.config, added, prefix, indent) + trailing
}

// splitComments returns all lines that are blank or comments, and those of them that follow the last other line.
func splitComments(lines []string) (all, trailing string) {
	for _, line := range lines {
		if text := strings.TrimSpace(line); text == "" || text[0] == '#' {
			all += line
			trailing += line
		} else {
			trailing = ""
		}
	}
	return all, trailing
}

// formatSettings returns settings in block style, without the prefix of their keys.
func formatSettings(c Config, fields []Field, prefix, indent string) string {
	var tree yaml.MapSlice
	for _, f := range fields {
		tree = insert(tree, strings.TrimPrefix(f.Key, prefix), f.reveal(c))
	}
	return block(tree, indent)
}

// differences lists the settings whose values differ.
func differences(a, b Config) []Field {
	return slices.DeleteFunc(a.Fields(), func(f Field) bool { return flow(f.reveal(a)) == flow(f.reveal(b)) })
}

// reveal is like [Field.Value], but does not hide secrets.
func (f Field) reveal(c Config) any {
	return f.exportWith(f.in(&c), func(f Field, v reflect.Value) any {
		if f.secret || f.isSecretURL() {
			return v.String()
		}
		value := f.exportScalar(v)
		if f.Kind == kindSize {
			return f.Readable(fmt.Sprint(value))
		}
		return value
	})
}

// ReplaceStrings replaces each string value that is not empty with the result of a function. That includes the values in
// lists and maps, whose keys look like "sqs.access_keys[0].secret_file".
func (c *Config) ReplaceStrings(replace func(f Field, key, value string) string) {
	c.walk(walker{writes: true, visit: func(f Field, key string, v, _ reflect.Value) {
		if v = reflect.Indirect(v); v.Kind() == reflect.String && v.Len() > 0 {
			v.SetString(replace(f, key, v.String()))
		}
	}})
}
