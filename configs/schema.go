package configs

import (
	"encoding/json"
	"math"
	"reflect"
	"slices"
	"strings"
)

// Regular expressions that match the strings accepted by ParseDuration and ParseSize.
const (
	durationPattern = `^(\+?0|\d+d|(\d+d)?\+?((\d+\.?\d*|\.\d+)(ns|us|µs|μs|ms|s|m|h))+)$`
	sizePattern     = `^\d+( *B?|(\.\d+)? *([KMGT]iB?|[kMG]B))$`
)

// queueSchema is the JSON Schema reference ($ref) that points to the definition of a queue's settings.
const queueSchema = "#/definitions/queue"

// schema is one object in a JSON Schema document.
type schema map[string]any

// Schema returns the JSON Schema (draft 7) of a configuration file. Editors use it for completion and validation.
//
// The schema leaves some rules to [Config.Check]. For example, it cannot check the range of a value that has a unit,
// such as 4MiB or 5s.
func Schema(sections ...Section) ([]byte, error) {
	c := Default(sections...)
	if err := c.CheckSections(); err != nil {
		return nil, err
	}
	s := objectSchema(c.Fields())
	s["$schema"] = "http://json-schema.org/draft-07/schema#"
	s["title"] = "Settings of a LeaseMQ broker"
	s["definitions"] = schema{"queue": objectSchema(QueueFields())}
	return json.MarshalIndent(s, "", "  ")
}

// objectSchema describes a mapping with the given fields. Dotted keys become nested objects.
func objectSchema(fields []Field) schema {
	properties := schema{}
	sections := map[string][]Field{}
	s := schema{"type": []string{"object", "null"}, "properties": properties, "additionalProperties": false}
	var required []string
	for _, f := range fields {
		if name, rest, nested := strings.Cut(f.Key, "."); nested {
			f.Key = rest
			sections[name] = append(sections[name], f)
			continue
		}
		properties[f.Key] = f.schema()
		// Mark the key as required only if the configuration file is its only possible source. A file may omit a
		// required key whose value can come from an environment variable or a secret file.
		if f.required && f.Env == "" && f.fileIndex == nil {
			required = append(required, f.Key)
			s["type"] = "object"
			s["required"] = required
		}
	}
	for name, fields := range sections {
		properties[name] = objectSchema(fields)
	}
	return s
}

// kindSchema returns the part of f's schema that follows from its kind. Where a string is expected, numbers and booleans
// are accepted too, so that an account ID needs no quotes. Null is always accepted and keeps the default.
func (f Field) kindSchema() schema {
	text := []string{"string", "number", "boolean"}
	s := schema{"type": append(text, "null")}
	switch f.Kind {
	case kindString:
		if len(f.OneOf) > 0 {
			values := []any{nil}
			choices := append(slices.Clone(f.OneOf), f.Default)
			slices.Sort(choices)
			for _, value := range slices.Compact(choices) {
				values = append(values, value)
			}
			s = schema{"enum": values}
		}
	case kindBool:
		s["type"] = []string{"boolean", "null"}
	case kindInteger, kindNumber:
		s["type"] = []string{f.Kind, "null"}
	case kindDuration:
		s["type"] = []string{"string", "integer", "null"}
		s["pattern"] = durationPattern
		s["minimum"] = 0 // only 0 needs no unit
		s["maximum"] = 0
	case kindSize:
		s["type"] = []string{"string", "integer", "null"}
		s["pattern"] = sizePattern
	case kindShards:
		s["type"] = []string{"string", "array", "null"}
		s["pattern"] = `^(all|\d+(, *\d+)*)?$`
		s["items"] = schema{"type": "integer", "minimum": 0, "maximum": math.MaxUint16}
		s["uniqueItems"] = true
	case kindList:
		s["type"] = []string{"array", "null"}
		s["items"] = f.elem.schema()
		if f.isFlat() {
			s["type"] = append(text, "array", "null")
		}
	case kindMap, kindQueues:
		s["type"] = []string{"object", "null"}
		s["additionalProperties"] = f.elem.schema()
	case kindObject:
		if f.typ == reflect.TypeFor[Queue]() {
			s = schema{"allOf": []schema{{"$ref": queueSchema}}}
		} else {
			s = objectSchema(f.fields)
		}
	}
	return s
}

// schema returns the JSON Schema for the value of f.
func (f Field) schema() schema {
	s := f.kindSchema()
	unlimitedAmount := f.Unlimited && f.Kind != kindString
	if unlimitedAmount {
		pattern := "^" + unlimited + "$"
		if withUnit, ok := s["pattern"].(string); ok {
			pattern += "|" + withUnit
		}
		s["type"] = []string{"string", "integer", "null"}
		s["pattern"] = pattern
	}
	for keyword, bound := range map[string]reflect.Value{"minimum": f.min, "maximum": f.max} {
		if bound.IsValid() && f.Kind != kindDuration {
			s[keyword] = f.export(bound)
		}
	}
	if unlimitedAmount {
		s["minimum"] = 0
	}
	if help := f.Help(); help != "" {
		s["description"] = help
	}
	if f.Default != "" {
		s["default"] = f.Default
	}
	return s
}
