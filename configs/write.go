package configs

import (
	"fmt"
	"io"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/yamltext"
)

// Write prints c as a YAML file that [Load] can read. Two callbacks control the output:
//   - include reports whether to print a key.
//   - comment returns text to append to the key's line. It may be nil.
func Write(w io.Writer, c Config, include func(Field) bool, comment func(Field) string) error {
	var tree yaml.MapSlice
	for _, f := range c.Fields() {
		if !include(f) {
			continue
		}
		value := f.Value(c)
		if comment != nil {
			value = commented{value, comment(f)}
		}
		tree = insert(tree, f.Key, value)
	}
	_, err := io.WriteString(w, block(tree, ""))
	return err
}

// String returns the settings as YAML, with secrets hidden.
func (c Config) String() string {
	var b strings.Builder
	_ = Write(&b, c, func(Field) bool { return true }, nil) // a Builder cannot fail
	return b.String()
}

type commented struct {
	value   any
	comment string
}

// insert adds a value to tree under a dotted key, creating sections as needed.
func insert(tree yaml.MapSlice, key string, value any) yaml.MapSlice {
	name, rest, nested := strings.Cut(key, ".")
	if !nested {
		return append(tree, yaml.MapItem{Key: key, Value: value})
	}
	for i, item := range tree {
		if section, ok := item.Value.(yaml.MapSlice); ok && item.Key == name {
			tree[i].Value = insert(section, rest, value)
			return tree
		}
	}
	return append(tree, yaml.MapItem{Key: name, Value: insert(nil, rest, value)})
}

// block formats a mapping in YAML block style.
func block(m yaml.MapSlice, indent string) string {
	var b strings.Builder
	for _, item := range m {
		line := indent + scalar(fmt.Sprint(item.Key)) + ":"
		below := ""
		c, hasComment := item.Value.(commented)
		if hasComment {
			item.Value = c.value
		}
		if section, ok := item.Value.(yaml.MapSlice); ok && len(section) > 0 {
			below = block(section, indent+"  ")
		} else {
			line += " " + flow(item.Value)
		}
		if hasComment {
			line = fmt.Sprintf("%-40s # %s", line, printable.Escape(c.comment, ""))
		}
		b.WriteString(line + "\n" + below)
	}
	return b.String()
}

// flow formats v on one line, in YAML flow style such as {a: [1, 2]}. The value must come from [Field.Value].
func flow(v any) string {
	switch v := v.(type) {
	case nil:
		return "null"
	case string:
		return scalar(v)
	case []any:
		parts := make([]string, len(v))
		for i, m := range v {
			parts[i] = flow(m)
		}
		return "[" + strings.Join(parts, ", ") + "]"
	case yaml.MapSlice:
		parts := make([]string, len(v))
		for i, item := range v {
			parts[i] = scalar(fmt.Sprint(item.Key)) + ": " + flow(item.Value)
		}
		return "{" + strings.Join(parts, ", ") + "}"
	}
	return fmt.Sprint(v) // numbers and booleans
}

// scalar formats a YAML string that may be inside brackets. It quotes everything but a simple word or path.
func scalar(s string) string {
	const letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_"
	if strings.ContainsAny(s, letters) && strings.Trim(s, letters+"0123456789./-") == "" {
		return yamltext.String(s)
	}
	return yamltext.Quote(s)
}
