package stomp

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/core/match"
	dest "github.com/leasemq/broker/frontends/destination"
)

func TestTopicFilter(t *testing.T) {
	cases := []struct {
		text, filter string
		wild         bool
		back         string // canonical spelling, if different from text
	}{
		{text: "a.b", filter: "a/b"},
		{text: "a/b", filter: "a/b", back: "a.b"},
		{text: "a", filter: "a"},
		{text: ".", filter: "/"},
		{text: "a..b.", filter: "a//b/"},
		{text: "a.*.b", filter: "a/+/b", wild: true},
		{text: "a.>", filter: "a/#", wild: true},
		{text: "a.#", filter: "a/#", wild: true, back: "a.>"},
		{text: "#", filter: "#", wild: true, back: ">"},
		{text: "a*.>b", filter: "a*/>b", back: "a%2A.%3Eb"},
		{text: "%2A.%3E.%2E", filter: "*/>/."},
		{text: "100%", filter: "100%", back: "100%25"},
		{text: "%zz.%2E", filter: "%zz/.", back: "%25zz.%2E"},
		{text: "%252E", filter: "%2E"},
		{text: "a.>.b"},
		{text: "#.b"},
		{text: "a+", filter: "a%2B"},
		{text: "+", filter: "%2B"},
		{text: "%2B.%23", filter: "%2B/%23", back: "+.%23"},
		{text: "a%23", filter: "a%23", back: "a#"},
		{text: ""},
		{text: "a\x00"},
		{text: "%00"},
		{text: "\xff"},
		{text: strings.Repeat("a.", 200)},
	}
	for _, c := range cases {
		filter, wild, ok := match.ParseDotted(c.text)
		if ok != (c.filter != "") || ok && (filter != c.filter || wild != c.wild) {
			t.Errorf("match.ParseDotted(%q) = %q, wild=%v, ok=%v; want %q", c.text, filter, wild, ok, c.filter)
			continue
		}
		if !ok {
			continue
		}
		want := c.back
		if want == "" {
			want = c.text
		}
		if back := string(dest.AppendTopic(nil, filter)); back != want {
			t.Errorf("dest.AppendTopic(%q) = %q, want %q", filter, back, want)
		}
	}
}

// Converting any valid topic to STOMP syntax and back must give the same topic. Characters such as * and > must not
// turn into wildcards on the way.
func FuzzTopicNames(f *testing.F) {
	for _, s := range []string{"a/b", "a.b/c", "%/%2E", "*/>", "//", "$x"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, topic string) {
		if match.CheckTopic(topic) != nil {
			t.Skip()
		}
		text := string(dest.AppendTopic(nil, topic))
		got, wild, ok := match.ParseDotted(text)
		if got != topic || wild || !ok {
			t.Errorf("topic %q encodes as %q and decodes as %q (wildcard %v, ok %v), want the original without wildcards",
				topic, text, got, wild, ok)
		}
	})
}
