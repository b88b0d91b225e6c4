package queuesettings

import (
	"maps"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
)

// Schema is an OpenAPI 3.0 schema object.
type Schema = map[string]any

// ResponseSchema describes the JSON encoding of [Settings].
func ResponseSchema() Schema {
	root := Schema{"type": "object", "description": "Queue settings. Those without a value are omitted."}
	for _, f := range queueFields() {
		addProperty(root, f.Key, fieldSchema(f), nil)
	}
	return root
}

// RequestSchema describes the input of [ParseRequest].
func RequestSchema() Schema {
	root := Schema{
		"type": "object", "additionalProperties": false, "nullable": true,
		"description": "Queue settings to change. A null value counts as omitted. " +
			"Lists and maps are replaced, not merged.",
	}
	add := func(key string, s Schema) {
		addProperty(root, key, s, Schema{"additionalProperties": false, "nullable": true})
	}
	for _, f := range queueFields() {
		s := fieldSchema(f)
		s["nullable"] = true
		if len(f.OneOf) > 0 {
			var values []any
			for _, name := range f.OneOf {
				values = append(values, name)
			}
			s["enum"] = append(values, nil) // OpenAPI 3.0.3 requires a nullable enum to list null
		}
		if f.Kind == "size" {
			delete(s, "type")
			s["oneOf"] = []Schema{{"type": "string"}, {"type": "integer", "format": "int64", "minimum": 0}}
		}
		if alternatives, ok := s["oneOf"].([]Schema); ok {
			delete(s, "nullable")
			alternatives[0]["nullable"] = true
		}
		add(f.Key, s)
	}
	add(UnsetKey, Schema{
		"type": "array", "items": Schema{"type": "string"},
		"description": "Names of settings that lose their explicit values, so that a policy or the default applies.",
	})
	return root
}

// addProperty adds a setting to the root schema. A dotted key, such as "dead_letter.queue", goes into a nested object.
// If that object does not exist yet, it is created with the keywords in sectionKeywords.
func addProperty(root Schema, key string, s, sectionKeywords Schema) {
	if root["properties"] == nil {
		root["properties"] = map[string]Schema{}
	}
	properties := root["properties"].(map[string]Schema)
	section, name, nested := strings.Cut(key, ".")
	if !nested {
		properties[key] = s
		return
	}
	if properties[section] == nil {
		properties[section] = Schema{"type": "object"}
		maps.Copy(properties[section], sectionKeywords)
	}
	addProperty(properties[section], name, s, nil)
}

func fieldSchema(f configs.Field) Schema {
	s := Schema{"type": "string", "description": f.Help()}
	switch f.Kind {
	case "bool":
		s["type"] = "boolean"
	case "integer":
		number := Schema{"type": "integer", "format": "int64", "minimum": 0}
		if f.Unlimited {
			delete(s, "type")
			s["oneOf"] = []Schema{number, {"type": "string", "enum": []string{"unlimited"}}}
		} else {
			maps.Copy(s, number)
		}
	case "number":
		s["type"] = "number"
		s["format"] = "double"
		s["minimum"] = 0
	case "list":
		s["type"] = "array"
		s["items"] = Schema{"type": "string"}
	case "map":
		s["type"] = "object"
		s["additionalProperties"] = Schema{"type": "string"}
	case "shards":
		delete(s, "type")
		s["oneOf"] = []Schema{
			{"type": "string", "example": "all"},
			{"type": "array", "items": Schema{"type": "integer", "minimum": 0, "maximum": core.MaxShard}},
		}
	case "duration":
		s["example"] = "10s"
	case "size":
		s["description"] = f.Help() + " The unit is bytes, unless the value has a suffix such as KiB."
		s["example"] = "1MiB"
	}
	if len(f.OneOf) > 0 {
		s["enum"] = f.OneOf
	}
	return s
}
