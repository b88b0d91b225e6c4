package inspect

import (
	"strings"
	"testing"
)

func TestLooseTextIgnoresCaseAndJSONLayout(t *testing.T) {
	for _, c := range []struct {
		text, body string
		want       bool
	}{
		{"ord-1", "ORD-1", true},
		{"KÜCHE", "die küche", true},
		{`  "orderId": 4711,`, `{"orderId":4711,"a":1}`, true},
		{`"a":[1,2]`, "{\n  \"a\" : [\n    1,\n    2\n  ]\n}", true},
		{`"orderId": 4711`, `{"Message":"{\"orderId\":4711}"}`, true},
		{`C:\dir`, `{"path":"C:\\dir"}`, true},
		{"a b", "a \n b", true},
		{"b", "\xffB\xfe", true},
		{"x\U0001F600", string(modifiedUTF8("X\U0001F600")), true},
		{"12", "1 2", false},
		{"order 1", "order1", false},
		{`"orderId": 4711`, `{"orderId":4712}`, false},
		{"a", "", false},
	} {
		m, err := (&Filter{LooseText: c.text}).Compile(0)
		if err != nil {
			t.Fatal(err)
		}
		if got := m.Body([]byte(c.body)); got != c.want {
			t.Errorf("the text %q matches the body %q: %v, want %v", c.text, c.body, got, c.want)
		}
	}
}

func TestLooseTextIsFoundAcrossWindows(t *testing.T) {
	m, err := (&Filter{LooseText: `"ü":"b"`}).Compile(0)
	if err != nil {
		t.Fatal(err)
	}
	for padding := looseWindow - 20; padding < looseWindow+20; padding++ {
		if !m.Body([]byte(strings.Repeat("x", padding) + `\"Ü\"  :  \"B\" and more`)) {
			t.Errorf("the text was not found after %d bytes", padding)
		}
	}
}
