package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/cmd/cli/internal/command"
)

// A STOMP client can put terminal escape sequences in a queue name. The CLI must make them harmless in tables and other
// text for humans. With "-o json", "-o yaml" or "-o name", it must preserve the queue name.
func TestControlCharactersAreEscaped(t *testing.T) {
	const name = "e\x1b]0;owned\x07x\u009b2J\x7f\t\n\"\\é"
	const escaped = `e\x1b]0;owned\ax\u009b2J\x7f\t\n"\é`
	list, err := json.Marshal(map[string]any{"queues": []any{map[string]any{"name": name}}})
	if err != nil {
		t.Fatal(err)
	}
	refusal, err := json.Marshal(map[string]any{"error": map[string]any{"code": "no_queue", "message": "queue does not exist: " + name}})
	if err != nil {
		t.Fatal(err)
	}
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/api/v1/queues" {
			_, _ = w.Write(list)
			return
		}
		w.WriteHeader(http.StatusNotFound)
		_, _ = w.Write(refusal)
	}))
	defer api.Close()
	broker := func(args ...string) (out, problems string) {
		var o, e bytes.Buffer
		run(context.Background(), append(args, "--admin", api.URL), command.Streams{In: strings.NewReader(""), Out: &o, Err: &e})
		return o.String(), e.String()
	}
	isControl := func(r rune) bool { return unicode.IsControl(r) && r != '\n' }

	out, _ := broker("queue", "ls")
	if !strings.Contains(out, "\n"+escaped+" ") || strings.ContainsFunc(out, isControl) {
		t.Errorf("queue ls printed %q, want control characters escaped", out)
	}
	for _, args := range [][]string{{"queue", "show", name}, {"queue", "rm", name}} {
		if _, problems := broker(args...); !strings.Contains(problems, `e\x1b]0;owned\ax\u009b2J\x7f`) {
			t.Errorf("%q: stderr is %q, want it to contain the escaped queue name", args, problems)
		}
	}
	if out, _ = broker("queue", "ls", "-o", "name"); out != name+"\n" {
		t.Errorf("queue ls -o name printed %q, want the unescaped queue name", out)
	}
	for form, read := range map[string]func([]byte, any) error{
		"json": json.Unmarshal, "yaml": func(b []byte, v any) error { return yaml.Unmarshal(b, v) },
	} {
		out, _ := broker("queue", "ls", "-o", form)
		var got []struct{ Name string }
		if err := read([]byte(out), &got); err != nil || !slices.Equal(got, []struct{ Name string }{{name}}) || strings.ContainsFunc(out, isControl) {
			t.Errorf("%s output %q decodes to %q (error: %v); want escaped output that decodes to the original name", form, out, got, err)
		}
	}
}
