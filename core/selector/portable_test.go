package selector_test

import (
	"testing"

	"github.com/leasemq/broker/core/selector"
)

func TestPortableTextHasNoMarkers(t *testing.T) {
	for _, c := range []struct {
		text    string
		strict  bool
		pattern string
		want    string
	}{
		{text: "a = 'x'", strict: true, want: "a = 'x'"},
		{text: "(a = 1) AND (b = 2)", strict: true, want: "(a = 1) AND (b = 2)"},
		{text: "hyphenated_props:a-b = 1", strict: true, want: "hyphenated_props:a-b = 1"},
		{text: "JMSDestination = 'queue://q'", strict: true, want: "JMSDestination = 'queue://q'"},
		{text: "a > 1", want: "convert_string_expressions:a > 1"},
		{text: "convert_string_expressions:a > 1", want: "convert_string_expressions:a > 1"},
		{text: "a > 1", pattern: "x.*"},
		{text: ""},
	} {
		parse := selector.Parse
		if c.strict {
			parse = selector.ParseStrict
		}
		s, err := parse(c.text)
		if err == nil {
			s, err = s.WithDestination("queue://q")
		}
		if err == nil {
			s, err = s.WithTopicPattern(c.pattern)
		}
		if got := s.Portable(); err != nil || got != c.want {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
	}
}

func TestBothJoinsConditionsAndPrefixes(t *testing.T) {
	for _, c := range [][3]string{
		{"", "a = 1", "a = 1"},
		{"a = 1", " ", "a = 1"},
		{"a = 1 OR b = 1", "c = 1", "(a = 1 OR b = 1) AND (c = 1)"},
		{"hyphenated_props:a-b = 1", "convert_string_expressions:c > 1", "convert_string_expressions:hyphenated_props:(a-b = 1) AND (c > 1)"},
	} {
		if got := selector.Both(c[0], c[1]); got != c[2] {
			t.Errorf("Both(%q, %q) = %q, want %q", c[0], c[1], got, c[2])
		}
	}
}
