package jolokia

import (
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode/utf8"
)

func FuzzParse(f *testing.F) {
	for _, seed := range []string{
		"/read/d:b=1,a=x!/y/A,B/0/*", `/search/*:k="a,\"b",*`, "/read/d:k=!", " ", "[1]", "null", "p=/version&maxDepth=1",
		`[{"type":"read","mbean":"d:*","attribute":["A"],"path":"a","config":{"maxObjects":5}},{"type":"exec"}]`,
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		check := func(b Batch, err error) {
			if err != nil {
				return
			}
			b.Local()
			for _, r := range b.requests {
				if name, ok := r.echo()["mbean"].(string); ok {
					again, err := parseName(name)
					if err != nil || again.format(true) != r.name.format(true) || !again.matches(r.name) {
						t.Errorf("%+v is echoed as %q, which parses as %+v, %v", r.name, name, again, err)
					}
				}
			}
		}
		query, _ := url.ParseQuery(text)
		check(ParseGet(text, nil))
		check(ParseGet("", query))
		check(ParsePost([]byte(text), nil))
	})
}

func FuzzGlob(f *testing.F) {
	f.Add("a*b?", "aXbbé")
	f.Add("a_b&amp;*", "a:b=c")
	f.Add("*a", "ab")
	f.Fuzz(func(t *testing.T, pattern, name string) {
		oracle, err := regexp.Compile("(?s)^" + strings.NewReplacer(`\\`, `\\`, `\*`, ".*", `\?`, ".").Replace(regexp.QuoteMeta(pattern)) + "$")
		if err != nil || !utf8.ValidString(name) {
			return
		}
		got := glob(pattern, encodeName(name))
		if got != oracle.MatchString(encodeName(name)) || got && !strings.HasPrefix(name, literalPrefix(pattern)) {
			t.Errorf("%q matches %q: %t, with the prefix %q", pattern, name, got, literalPrefix(pattern))
		}
	})
}

func TestFormatUptime(t *testing.T) {
	for d, want := range map[time.Duration]string{
		1500 * time.Millisecond: "1.500 seconds", time.Minute: "1 minute", 62 * time.Minute: "1 hour 2 minutes", 48 * time.Hour: "2 days",
	} {
		if got := formatUptime(d); got != want {
			t.Errorf("formatUptime(%v) = %q, want %q", d, got, want)
		}
	}
}
