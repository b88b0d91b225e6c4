package configs

import (
	"slices"
	"strings"

	"github.com/goccy/go-yaml"
)

// Difference returns the values that the setting has in a and b, for display. Of a list or map with structured items, it
// returns only the items that the other configuration lacks. Secrets are hidden, so the results can be equal even if the
// setting differs.
func (f Field) Difference(a, b Config) (before, after string) {
	if f.isFlat() {
		return f.Readable(f.Text(a)), f.Readable(f.Text(b))
	}
	without := func(items, others []string) string {
		listed := make(map[string]bool, len(others))
		for _, item := range others {
			listed[item] = true
		}
		return strings.Join(slices.DeleteFunc(slices.Clone(items), func(item string) bool { return listed[item] }), ", ")
	}
	old := itemTexts(f.Value(a))
	next := itemTexts(f.Value(b))
	before = without(old, next)
	after = without(next, old)
	if before == after && !slices.Equal(old, next) { // only the order differs
		return f.Text(a), f.Text(b)
	}
	return before, after
}

// itemTexts formats each item of a result of [Field.Value].
func itemTexts(value any) (texts []string) {
	switch items := value.(type) {
	case []any:
		for _, item := range items {
			texts = append(texts, flow(item))
		}
	case yaml.MapSlice:
		for _, item := range items {
			texts = append(texts, flow(yaml.MapSlice{item}))
		}
	}
	return texts
}
