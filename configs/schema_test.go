package configs_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
	"github.com/santhosh-tekuri/jsonschema/v6"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins/advisory"
	"github.com/leasemq/broker/plugins/passwd"
)

// compileSchema returns a function that validates a file against the schema.
func compileSchema(t *testing.T, sections ...configs.Section) func(file []byte) error {
	t.Helper()
	text, err := configs.Schema(sections...)
	if err != nil {
		t.Fatal(err)
	}
	parsed, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	compiler := jsonschema.NewCompiler()
	if err := compiler.AddResource("broker.json", parsed); err != nil {
		t.Fatal(err)
	}
	schema, err := compiler.Compile("broker.json")
	if err != nil {
		t.Fatal(err)
	}
	return func(file []byte) error {
		var data any
		if err := yaml.Unmarshal(file, &data); err != nil {
			return err
		}
		return schema.Validate(data)
	}
}

// loadAndCheck loads and validates a file with the given contents.
func loadAndCheck(t *testing.T, text string) error {
	t.Helper()
	path := filepath.Join(t.TempDir(), "broker.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	loaded, err := tryLoad(configs.Sources{File: path})
	if err == nil {
		err = loaded.Check([]string{"sqs", "mqtt"})
	}
	return err
}

// The schema and the loader must accept and reject the same files.
func TestSchemaAgreesWithLoader(t *testing.T) {
	validate := compileSchema(t, append(sections(), passwd.New(), advisory.New())...)
	examples, err := filepath.Glob("*.yaml")
	if err != nil || len(examples) == 0 {
		t.Fatalf("found %d example files (error: %v), want at least one", len(examples), err)
	}
	for _, path := range examples {
		file, err := os.ReadFile(path)
		if err == nil {
			err = validate(file)
		}
		if err != nil {
			t.Errorf("validate %s against the schema: %v", path, err)
		}
	}
	for text, good := range map[string]bool{
		"listen: 127.0.0.1\nfrontends: [sqs, mqtt]":                          true,
		"frontends: sqs,mqtt":                                                true,
		"sqs: {account: 000000000000}":                                       true,
		"sqs:":                                                               true,
		"mqtt: {session_expiry: 1d12h}":                                      true,
		"queues: {a: {delay: 0, tags: {x: 1}}, b: , c: {}}":                  true,
		"queues: {a: {delay: 3}}":                                            false,
		"queues: {a: {dellay: 3s}}":                                          false,
		"lissten: x":                                                         false,
		"storage: {sync: always}":                                            false,
		"max_message_size: 1 MiB":                                            true,
		"max_message_size: 1.5Mi":                                            true,
		"max_message_size: 2048.5B":                                          false,
		"policies: [{match: a, apply_to: all, delay: 1s}]":                   true,
		"max_message_size: large":                                            false,
		"max_message_size: -1":                                               false,
		"topics: {bindings: [{filter: a}]}":                                  false,
		"{topics: {bindings: [{filter: a, queue: b}]}, queues: {b: }}":       true,
		"sqs: {access_keys: [{id: a, sekret: b}]}":                           false,
		"{queues: , topics: {bindings: }, log: {level: }}":                   true,
		"cluster: {lease: .5s}":                                              true,
		"cluster: {lease: \"\"}":                                             false,
		"cluster: {lease: -1}":                                               false,
		"stomp: {prefetch: 0}":                                               false,
		"max_message_size: 1023":                                             false,
		"cluster: {log_size: -1}":                                            false,
		"cluster: {log_size: 1}":                                             false,
		"{queues: {a: {dead_letter: {queue: b, max_receives: 1001}}, b: }}":  false,
		"{queues: {a: {dead_letter: {queue: b, max_receives: 1000}}, b: }}":  true,
		"{max_connections: unlimited, storage: {max_size: unlimited}}":       true,
		"quotas: {queues: unlimited, users: [{name: a, fanout: unlimited}]}": true,
		"queues: {a: {retention: unlimited, max_messages: 0}}":               true,
		"queues: {a: {delay: unlimited}}":                                    false,
		"max_connections: many":                                              false,
		"queues: {a: {redelivery: {multiplier: 1001}}}":                      false,
	} {
		err, loadErr := validate([]byte(text)), loadAndCheck(t, text)
		if (err == nil) != good || (loadErr == nil) != good {
			t.Errorf("%q: schema error %v, loader error %v; want valid = %v", text, err, loadErr, good)
		}
	}
}

// The JSON Schema must accept every file that the loader accepts. The only exceptions are some alternative spellings of
// values, which are listed in docs/reference/configuration.md.
func TestSchemaAcceptsValidFiles(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	validate := compileSchema(t, sections()...)
	values := []string{
		"", "x", "true", "0", "1", "-1", "5", "1.0", "0.5", ".5s", "1.5h", "+5s", "1h30m", "1d12h", "4KiB", "4 KiB", "[x]", "[1, true]", "{x: 1}", `""`,
	}
	compare := func(f configs.Field, value, before, after string) {
		if f.Kind == "bool" && (value == "0" || value == "1") {
			return
		}
		file := before + nested(f.Key, value) + after
		if err := validate([]byte(file)); err != nil && loadAndCheck(t, file) == nil {
			t.Errorf("Load accepts %q, but the schema rejects it: %v", file, err)
		}
	}
	for _, value := range values {
		for _, f := range configs.Default(sections()...).Fields() {
			compare(f, value, "", "")
		}
		for _, f := range configs.QueueFields() {
			compare(f, value, "queues: {q: ", "}")
		}
	}
}

// nested returns YAML that sets one key. For example, nested("a.b", "1") returns "{a: {b: 1}}".
func nested(key, value string) string {
	return "{" + strings.ReplaceAll(key, ".", ": {") + ": " + value + strings.Repeat("}", strings.Count(key, ".")+1)
}
