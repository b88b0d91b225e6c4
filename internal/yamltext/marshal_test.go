package yamltext

import (
	"bytes"
	"encoding/json/v2"
	"math/rand/v2"
	"os/exec"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
	"github.com/google/go-cmp/cmp"
)

func TestStringsAreQuotedOnlyIfNecessary(t *testing.T) {
	for _, s := range []string{"orders", "a b", "30s", "64KiB", "0.2.0", "127.0.0.1:9325", "http://a/b?c", "Zürich", "a,b"} {
		if got := String(s); got != s {
			t.Errorf("%q is written as %s", s, got)
		}
	}
	for _, s := range []string{
		"", "a\tb", "a\u2028b", "\ufeffa", "a\u0085", "a\ufffe", " a", "a ", "a:", "a: b", "a #b", "? a", "- a", "---", "...",
		"=", "<<", "~", "Null", "oN", "1_", "1__0", "0x_f", "0xfffffffffffffffff", "0o7", "089", "1e999", ".5_", "1:30",
		"+.inf", "2001-1-2", "2001-12-14 21:59:43.10 -5",
	} {
		if got := String(s); !strings.HasPrefix(got, `"`) {
			t.Errorf("%q is written without quotes", s)
		}
	}
}

func TestLayout(t *testing.T) {
	value := yaml.MapSlice{
		{Key: "z", Value: []any{map[string]any{"b": []int{}, "a": []any{[]int{1, 2}, nil}}, "one\n\n two\n"}},
		{Key: "a", Value: map[string]any{"large": 1e21, "empty": map[string]any{}, "text": "one\ntwo"}},
	}
	const rest = "a:\n  empty: {}\n  large: 1.0e+21\n  text: |-\n    one\n    two\n"
	got, err := Marshal(value)
	if want := "z:\n- a:\n  - - 1\n    - 2\n  - null\n  b: []\n- |\n  one\n\n   two\n" + rest; string(got) != want {
		t.Errorf("got %v and\n%s\nwant\n%s", err, got, want)
	}
	got, err = MarshalIndented(map[string]any{"a": []any{map[string]any{"b": []int{1}}}})
	if want := "a:\n  - b:\n      - 1\n"; string(got) != want {
		t.Errorf("got %v and\n%s\nwant\n%s", err, got, want)
	}
}

// awkwardValues returns values that have random strings in each position of a document.
func awkwardValues(t *testing.T, n int) []any {
	const seed = 1
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	pieces := strings.Split("a|e|E|x|0|1|7|9|0x|0b|0o|.|_|-|+|:|,| |  |\n|\n|\t|\r|#|?|[|]|{|}|&|*|!|>|'|\"|%|@|`|\\|=|<<|~|"+
		"---|...|null|yes|No|true|.inf|.NaN|2001-12-14|T21:59:43|Z|é|😀|\x00|\x1b|\x7f|\u0085|\u00a0|\u2028|\ufeff|\uffff|\U000e0001", "|")
	pieces = append(pieces, "|")
	text := func() string {
		var b strings.Builder
		for range random.IntN(6) {
			b.WriteString(pieces[random.IntN(len(pieces))])
		}
		return b.String()
	}
	values := []any{map[string]any{strings.Repeat("k", maxKeyBytes): "a", strings.Repeat("k", maxKeyBytes+1): "b"}}
	for range n {
		lines := text() + "\n" + text()
		values = append(values, text(), []any{text(), lines}, map[string]any{text(): map[string]any{text(): lines}, "z": text()})
	}
	return values
}

func TestEveryStringReadsBack(t *testing.T) {
	for _, want := range awkwardValues(t, 2000) {
		text, err := Marshal(want)
		var got any
		if err == nil {
			err = yaml.Unmarshal(text, &got)
		}
		if err != nil || !cmp.Equal(got, want) {
			t.Errorf("%q is written as %q, which gives %q (error: %v)", want, text, got, err)
		}
	}
}

func TestEveryStringReadsBackInPyYAML(t *testing.T) {
	if exec.Command("python3", "-c", "import yaml").Run() != nil {
		t.Skip("PyYAML is not installed")
	}
	want := awkwardValues(t, 500)
	var documents []byte
	for _, value := range want {
		text, err := MarshalIndented(value)
		if err != nil {
			t.Fatal(err)
		}
		documents = append(append(documents, "---\n"...), text...)
	}
	python := exec.Command("python3", "-c", "import json, sys, yaml; json.dump(list(yaml.safe_load_all(sys.stdin.buffer)), sys.stdout)")
	python.Stdin = bytes.NewReader(documents)
	python.Stderr = t.Output()
	out, err := python.Output()
	var got []any
	if err == nil {
		err = json.Unmarshal(out, &got)
	}
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}
