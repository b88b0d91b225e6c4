package jsonschema

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins/plugintest"
)

const orderSchema = `{"type": "object", "required": ["id"], "properties": {
	"id": {"type": "integer", "minimum": 1}, "code": {"pattern": "^a$"}, "tags": {"items": {"type": "string"}}}}`

func schemaFile(t testing.TB, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "schema.json")
	write(t, path, text)
	return path
}

func write(t testing.TB, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func start(t testing.TB, rules ...Rule) *Plugin {
	t.Helper()
	p := New()
	p.config.Rules = rules
	plugintest.Init(t, p)
	return p
}

func publish(t *testing.T, p *Plugin, to core.Target, body string) error {
	return p.BeforePublish(t.Context(), core.Principal{}, &to, &core.Message{Body: []byte(body)})
}

func TestBodies(t *testing.T) {
	p := start(t, Rule{Queue: "q", SchemaFile: schemaFile(t, orderSchema)})
	for _, c := range [][2]string{
		{`{"id": 1, "tags": ["a"], "more": [{}, [], null, true, 1.5E+308]}`, "<nil>"},
		{`{}`, "missing property 'id'"},
		{`{"id": "1"}`, "at '/id': got string, want integer"},
		{``, "not valid JSON"},
		{`{"id": 1} {}`, "not valid JSON"},
		{"{\"id\": 1, \"a\": \"\xff\"}", "not valid JSON"},
		{`{"id": "x", "\u0069d": 1}`, "duplicate key"},
		{`{"id": 1E999999999}`, "too many digits"},
		{`{"id": ` + strings.Repeat("9", 1e5) + `}`, "too many digits"},
		{strings.Repeat("[", 100) + strings.Repeat("]", 100), "nesting"},
		{"[" + strings.Repeat("0,", maxValues) + "0]", "JSON values"},
		{`{"id": 1, "code": "` + strings.Repeat("x", 1e5) + `"}`, "at '/code'"},
		{`{"id": 1, "tags": [` + strings.Repeat("0,", 1000) + `0]}`, "at '/tags/0'"},
	} {
		got := fmt.Sprint(publish(t, p, core.Target{Queue: "q"}, c[0]))
		if !strings.Contains(got, c[1]) || len(got) > 400 || strings.Contains(got, "schema.json") {
			t.Errorf("body %.40q: got %.500q, want a short result containing %q and no file name", c[0], got, c[1])
		}
	}
}

func TestEveryMatchingRuleApplies(t *testing.T) {
	order := schemaFile(t, orderSchema)
	p := start(t, Rule{Queue: "orders*", SchemaFile: order}, Rule{Topic: "shop/+", SchemaFile: order},
		Rule{Queue: "*-closed", SchemaFile: schemaFile(t, "false")})
	for _, c := range []struct {
		to   core.Target
		body string
		ok   bool
	}{
		{core.Target{Queue: "orders-eu"}, "x", false},
		{core.Target{Queue: "orders-eu"}, `{"id":1}`, true},
		{core.Target{Queue: "orders-closed"}, `{"id":1}`, false},
		{core.Target{Queue: "orders", Retain: true}, "", false},
		{core.Target{Queue: "shop/a"}, "x", true},
		{core.Target{Topic: "orders"}, "x", true},
		{core.Target{Topic: "shop/a/b"}, "x", true},
		{core.Target{Topic: "shop/a"}, "", false},
		{core.Target{Topic: "shop/a", Retain: true}, "x", false},
		{core.Target{Topic: "shop/a", Retain: true}, "", true},
	} {
		if err := publish(t, p, c.to, c.body); (err == nil) != c.ok {
			t.Errorf("publishing %q to %+v returned error %v; want accepted = %t", c.body, c.to, err, c.ok)
		}
	}
}

func TestReloadRereadsReferencesAndKeepsRulesOnError(t *testing.T) {
	root := schemaFile(t, `{"$ref": "other.json"}`)
	other := filepath.Join(filepath.Dir(root), "other.json")
	write(t, other, "true")
	p := start(t, Rule{Queue: "q", SchemaFile: root})
	for _, c := range []struct {
		schema string
		valid  bool
	}{{`{"type": "string"}`, true}, {`{"type": 5}`, false}} {
		write(t, other, c.schema)
		if err := p.Reload(&p.config); (err == nil) != c.valid {
			t.Fatalf("reload with %s: error %v, want success = %t", c.schema, err, c.valid)
		}
		if to := (core.Target{Queue: "q"}); publish(t, p, to, "1") == nil || publish(t, p, to, `"a"`) != nil {
			t.Errorf("after a reload with schema %s, the plugin must accept a JSON string and reject a number", c.schema)
		}
	}
}

func TestInvalidRules(t *testing.T) {
	for _, r := range []Rule{{}, {Queue: "q", Topic: "t"}, {Topic: "a/#/b"}} {
		if (&Config{Rules: []Rule{r}}).Validate() == nil {
			t.Errorf("invalid rule %+v was accepted", r)
		}
	}
	remote := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("a remote schema was fetched")
	}))
	defer remote.Close()
	for _, path := range []string{"missing.json", schemaFile(t, "{"), schemaFile(t, `{"$ref": "`+remote.URL+`"}`), remote.URL} {
		p := &Plugin{config: Config{Rules: []Rule{{Queue: "q", SchemaFile: path}}}}
		if p.CheckFiles() == nil {
			t.Errorf("CheckFiles accepted schema %s, want an error", path)
		}
	}
}

func FuzzBody(f *testing.F) {
	p := start(f, Rule{Queue: "q", SchemaFile: schemaFile(f, orderSchema)})
	f.Add(`{"id": 1e2, "tags": ["a"], "b": {"c": null}}`)
	f.Fuzz(func(t *testing.T, body string) {
		var members map[string]json.RawMessage
		if publish(t, p, core.Target{Queue: "q"}, body) == nil && (json.Unmarshal([]byte(body), &members) != nil || members["id"] == nil) {
			t.Errorf("accepted %q, which is not an object with an id", body)
		}
	})
}
