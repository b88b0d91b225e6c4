package jsonschema

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
)

func TestWorkPerMessageIsLimited(t *testing.T) {
	nested := func(depth int, leaf string) string {
		return strings.Repeat("[", depth) + leaf + strings.Repeat("]", depth)
	}
	list := func(n int, item string) string { return "[" + strings.Repeat(item+",", n-1) + item + "]" }
	const (
		branching = `{"anyOf": [{"type": "array", "items": {"$ref": "#"}}, {"type": "array", "items": {"$ref": "#"}}]}`
		switching = `{"allOf": [{"if": {"maxItems": 1}, "then": {"items": {"$ref": "#"}}}, {"if": {"minItems": 2}, "then": {"items": {"$ref": "#"}}}]}`
		unique    = `{"uniqueItems": true}`
	)
	trees := []string{""} // sequences of arrays that differ only in their nesting
	for sizes := [][]string{{""}}; len(sizes) < 10; sizes = append(sizes, trees) {
		trees = nil
		for i, inner := range sizes {
			for _, a := range inner {
				for _, b := range sizes[len(sizes)-1-i] {
					trees = append(trees, strings.TrimSuffix("["+a+"],"+b, ","))
				}
			}
		}
	}
	for name, c := range map[string]struct{ schema, body, want string }{
		"recursive anyOf":   {branching, nested(60, "1"), "steps"},
		"shallow anyOf":     {branching, nested(5, ""), "<nil>"},
		"recursive if":      {switching, nested(60, "1"), "<nil>"},
		"pattern":           {`{"pattern": "a.{1000}b"}`, `"` + strings.Repeat("a", 200_000) + `"`, "steps"},
		"property pattern":  {`{"patternProperties": {"a.{1000}b": true}}`, `{"` + strings.Repeat("a", 200_000) + `": 1}`, "steps"},
		"regex format":      {`{"$schema": "http://json-schema.org/draft-07/schema#", "format": "regex"}`, `"` + strings.Repeat("a{999}", 1000) + `"`, "steps"},
		"huge numbers":      {`{"items": {"multipleOf": 0.7}}`, list(40_000, "1e999"), "steps"},
		"many errors":       {`{"items": {"type": "string"}}`, list(20_000, "1"), "does not match"},
		"many values":       {`{"items": {"type": "number"}}`, list(20_000, "1"), "<nil>"},
		"colliding items":   {unique, "[[" + strings.Join(trees, "],[") + "]]", "<nil>"},
		"equal numbers":     {unique, `[1, "1", 10e-1]`, "items at 0 and 2 are equal"},
		"equal objects":     {unique, `[{"a": 1, "b": null}, {"b": null, "a": 1.0}]`, "items at 0 and 1 are equal"},
		"different strings": {unique, `[["a;", "b"], ["a", ";b"], "true", true, null, {}, []]`, "<nil>"},
	} {
		p := start(t, Rule{Queue: "q", SchemaFile: schemaFile(t, c.schema)})
		if got := fmt.Sprint(publish(t, p, core.Target{Queue: "q"}, c.body)); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %.200q, want %q", name, got, c.want)
		}
		if used := p.memory.Stats().Used; used != 0 {
			t.Errorf("%s: %d bytes remain reserved", name, used)
		}
	}
}

func TestExpensiveSchemasAreRefused(t *testing.T) {
	doubling := `"d40": true`
	for i := range 40 {
		doubling += fmt.Sprintf(`, "d%d": {"allOf": [{"$ref": "#/$defs/d%d"}, {"$ref": "#/$defs/d%[2]d"}]}`, i, i+1)
	}
	for _, text := range []string{`{"$ref": "#"}`, `{"properties": {"a": {"$ref": "#/$defs/d0"}}, "$defs": {` + doubling + `}}`} {
		p := &Plugin{config: Config{Rules: []Rule{{Queue: "q", SchemaFile: schemaFile(t, text)}}}}
		if err := p.CheckFiles(); err == nil || !strings.Contains(err.Error(), "steps for one value") {
			t.Errorf("schema %.60s: got %v, want an error about its cost", text, err)
		}
	}
}

// The product of the sizes of this pattern and string is negative in a 32-bit int.
func TestPatternCostDoesNotOverflow(t *testing.T) {
	p := start(t, Rule{Queue: "q", SchemaFile: schemaFile(t, `{"pattern": "^b`+strings.Repeat(".{1000}", 15)+`"}`)})
	err := publish(t, p, core.Target{Queue: "q"}, `"`+strings.Repeat("a", 200_000)+`"`)
	if !strings.Contains(fmt.Sprint(err), "steps") {
		t.Errorf("got %.200v, want a refusal for too many steps", err)
	}
}
