package queuesettings

import (
	"maps"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
)

// Schema is an OpenAPI 3.0 schema object.
type Schema = map[string]any

// ResponseSchema describes the JSON encoding of the settings that [Of] returns.
func ResponseSchema() Schema {
	root := Schema{"type": "object", "description": "The settings in effect for a queue."}
	for _, f := range queueFields() {
		addProperty(root, f.Key, fieldSchema(f), nil)
	}
	return root
}

// RequestSchema describes the input of [ParseRequest].
func RequestSchema() Schema {
	root := Schema{
		"type": "object", "additionalProperties": false, "nullable": true,
		"description": "Queue settings to change. A null value counts as omitted. Lists and maps are replaced, not merged.",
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
			delete(s, "nullable")
			s["oneOf"] = []Schema{{"type": "string", "nullable": true}, {"type": "integer", "format": "int64", "minimum": 0}}
		}
		if f.Kind == "shards" {
			delete(s, "nullable")
			s["oneOf"].([]Schema)[0]["nullable"] = true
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
	s := Schema{"type": "string", "description": apiHelp(f)}
	switch f.Kind {
	case "bool":
		s["type"] = "boolean"
	case "integer":
		s["type"], s["format"], s["minimum"] = "integer", "int64", 0
	case "number":
		s["type"], s["format"], s["minimum"] = "number", "double", 0
	case "list":
		s["type"], s["items"] = "array", Schema{"type": "string"}
	case "map":
		s["type"], s["additionalProperties"] = "object", Schema{"type": "string"}
	case "shards":
		delete(s, "type")
		s["oneOf"] = []Schema{
			{"type": "string", "example": "all"},
			{"type": "array", "items": Schema{"type": "integer", "minimum": 0, "maximum": core.MaxShard}},
		}
	case "duration":
		s["example"] = "10s"
	case "size":
		s["description"], s["example"] = apiHelp(f)+" The unit is bytes, unless the value has a suffix such as KiB.", "1MiB"
	}
	if len(f.OneOf) > 0 {
		s["enum"] = f.OneOf
	}
	return s
}

// apiHelp returns a setting's help text with the range that the REST API allows. For some settings, that range is wider
// than the range in the configuration file.
func apiHelp(f configs.Field) string {
	switch f.Key {
	case "delay":
		return f.Doc + " Must be between 0s and 365d."
	case "receive_wait":
		return f.Doc + " Must be between 0s and 1h."
	case "retention":
		return "How long a message is kept once it is due, or 0s for unlimited (the default, unless SQS creates the queue)."
	case "idle_expiry", "max_messages", "max_size":
		return f.Doc
	case "max_message_size":
		return f.Doc + " With 0, only the protocol's limit applies."
	case "dead_letter.max_receives":
		return f.Doc + " Must be between 1 and 1000, or 0 if there is no dead-letter queue."
	}
	return f.Help()
}
