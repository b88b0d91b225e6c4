package access

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/core/match"
)

const example = `
# Anonymous clients
topic read public/#
topic read $SYS/broker/uptime

user worker
topic answers/+
topic write log/a b
queue readwrite orders*
queue deny orders-secret
queue manage orders-new

user a*b
queue all *-x-*

group night
member worker
member guard
queue read alarms
topic write doors/%u
queue write %u.alarms

user guard
topic read cameras/#

group night
topic read clock
member owl
member owl

pattern readwrite devices/%u/#
pattern write state/%c
pattern write %u/log

user *
queue write audit
queue all %u.*
topic deny devices/+/internal
`

func parse(t *testing.T, text string) *Policy {
	t.Helper()
	p, err := Parse(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestTopicPermissions(t *testing.T) {
	p := parse(t, example)
	for _, c := range []struct {
		user, client string
		verb         Verb
		filter       string
		want         bool
	}{
		{"", "", Read, "public/a", true},
		{"", "", Read, "public/#", true},
		{"", "", Read, "public", true},
		{"", "", Read, "#", false},
		{"", "", Read, "+/a", false},
		{"", "", Write, "public/a", false},
		{"", "", Read, "$SYS/broker/uptime", true},
		{"", "", Read, "$SYS/#", false},
		{"worker", "", Read, "public/a", false},
		{"worker", "", Read | Write, "answers/1", true},
		{"worker", "", Read, "answers/+", true},
		{"worker", "", Read, "answers/#", false},
		{"worker", "", Write, "log/a b", true},
		{"worker", "", Read | Write, "log/a b", false},
		{"lamp", "", Read, "devices/lamp/up", true},
		{"lamp", "", Read, "devices/lamp/internal", false},
		{"lamp", "", Read, "devices/lamp/+", false},
		{"lamp", "", Read, "devices/lamp/up/#", true},
		{"lamp", "", Read, "devices/door/up", false},
		{"lamp", "c1", Write, "state/c1", true},
		{"lamp", "c1", Read, "state/c1", false},
		{"lamp", "c1", Write, "state/c2", false},
		{"guard", "", Read, "clock", true},
		{"owl", "", Read, "clock", true},
		{"lamp", "", Read, "clock", false},
		{"", "", Read, "clock", false},
		{"guard", "", Read, "cameras/1", true},
		{"owl", "", Read, "cameras/1", false},
		// A user name or client ID may contain wildcards. They must not grant extra access when substituted into a
		// pattern.
		{"+", "", Read, "devices/lamp/up", false},
		{"#", "", Read, "devices/lamp", false},
		{"lamp/up", "", Read, "devices/lamp/up/a", false},
		{"", "+", Write, "state/c1", false},
		{"$SYS", "", Write, "$SYS/log", false},
		{"lamp", "", Write, "lamp/log", true},
		{"", "", Read, "devices//up", false},
	} {
		if got := p.Of(c.user, c.client).Topic(c.verb, c.filter); got != c.want {
			t.Errorf("user %q, client %q: Topic(%d, %q) = %t, want %t", c.user, c.client, c.verb, c.filter, got, c.want)
		}
	}
}

func TestQueuePermissions(t *testing.T) {
	p := parse(t, example)
	for _, c := range []struct {
		user string
		verb Verb
		name string
		want bool
	}{
		{"worker", Read | Write, "orders", true},
		{"worker", Read, "orders-1", true},
		{"worker", Read, "order", false},
		{"worker", Manage, "orders", false},
		{"worker", Read | Manage, "orders-new", true},
		{"worker", Read, "orders-secret", false},
		{"worker", 0, "orders-secret", false},
		{"worker", 0, "orders", true},
		{"worker", 0, "else", false},
		{"worker", Write, "audit", true},
		{"", Write, "audit", true},
		{"", Read, "audit", false},
		{"worker", Manage, "worker.1", true},
		{"worker", Manage, "other.1", false},
		{"*", Manage, "other.1", false},
		{"", Manage, ".1", false},
		{"a*b", Read, "1-x-2", true},
		{"a*b", Read, "-x-", true},
		{"a*b", Read, "x-2", false},
		{"a*b", Read, "1-x", false},
		{"worker", Read, "answers/1", false},
		{"worker", Read, "alarms", true},
		{"owl", Read, "alarms", true},
		{"owl", Write, "alarms", false},
		{"owl", Write, "owl.alarms", true},
		{"lamp", Read, "alarms", false},
	} {
		if got := p.Of(c.user, "").Queue(c.verb, c.name); got != c.want {
			t.Errorf("user %q: Queue(%d, %q) = %t, want %t", c.user, c.verb, c.name, got, c.want)
		}
	}
}

func TestSlashInUserNameGrantsNothingAndEvadesNoDenial(t *testing.T) {
	const name = "dsub/bob/billing/inv"
	if parse(t, "user *\nqueue read %u").Of(name, "").Queue(Read, name) {
		t.Errorf("the user %q may read another user's durable subscription", name)
	}
	r := parse(t, "user *\nqueue all *\nqueue deny %u.audit\ntopic all #\npattern deny audit/%u").Of("eu/ann", "")
	if r.Queue(Read, "eu/ann.audit") || r.Topic(Read, "audit/eu/ann") {
		t.Error("a deny rule does not apply to a user name with a slash")
	}
}

func TestNamesWithWildcards(t *testing.T) {
	for pattern, names := range map[string]map[string]bool{
		"a":     {"a": true, "ab": false, "": false},
		"*":     {"a": true, "": true},
		"a*":    {"a": true, "ab": true, "ba": false},
		"*a":    {"a": true, "ba": true, "ab": false, "aba": true},
		"a*a":   {"a": false, "aa": true, "aba": true, "ab": false},
		"a*b*c": {"abc": true, "a1b2c": true, "acb": false, "abcb": false, "abbc": true, "ac": false},
		"a**":   {"a": true, "ab": true, "b": false},
	} {
		for name, want := range names {
			if got := match.Glob(pattern, name); got != want {
				t.Errorf("name %q, pattern %q: Glob = %t, want %t", name, pattern, got, want)
			}
		}
	}
}

func TestMalformedPoliciesAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		"user":                       "line 1: expected user NAME",
		"group":                      "line 1: expected user NAME",
		"member a":                   "line 1: expected user NAME",
		"group a\nuser b\nmember c":  "line 3: expected user NAME",
		"group a\nmember b c":        "line 2: a member line must name one user, without spaces",
		"group a\nmember b\ngroup b": "line 2: b is a group; groups cannot be nested",
		"\ntopics a":                 "line 2: expected user NAME",
		"topic":                      "line 1: topic rule is missing a name",
		"queue all":                  "line 1: queue rule is missing a name",
		"topic read a/#/b":           `"a/#/b" is not a valid topic filter`,
		"topic denny a":              `line 1: "denny" is not a valid permission for a topic`,
		"queue none a":               "line 1: \"none\" is not a valid permission",
		"topic " + strings.Repeat("a", maxLineBytes): "line 1: longer than",
	} {
		if _, err := Parse(strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Parse(%.40q) returned %v, want an error containing %q", text, err, want)
		}
	}
}

// BenchmarkRights measures one topic check and one queue check against about ten rules.
func BenchmarkRights(b *testing.B) {
	p, err := Parse(strings.NewReader(example))
	if err != nil {
		b.Fatal(err)
	}
	r := p.Of("worker", "c1")
	b.ReportAllocs()
	for b.Loop() {
		if !r.Topic(Write, "answers/1") || !r.Queue(Read, "orders-1") {
			b.Fatal("unexpectedly denied")
		}
	}
}

func TestOnlyManageAndAllAllowManagingATopic(t *testing.T) {
	p, err := Parse(strings.NewReader("topic a\ntopic manage m/#\ntopic all x/#\ntopic deny x/secret\nqueue all a\n"))
	if err != nil {
		t.Fatal(err)
	}
	r := p.Of("", "")
	for topic, granted := range map[string]Verb{"a": Read | Write, "m/1": Manage, "x/1": Read | Write | Manage, "x/secret": 0} {
		for _, v := range []Verb{Read, Write, Manage} {
			if got, d, want := r.Topic(v, topic), r.ExplainTopic(v, topic), granted&v != 0; got != want || d.Allowed != want {
				t.Errorf("verb %d on %s: Topic = %v and ExplainTopic = %+v, want %v", v, topic, got, d, want)
			}
		}
	}
}

func TestPlusMatchesOneLevelOfAQueue(t *testing.T) {
	p, err := Parse(strings.NewReader("user *\nqueue read a.+\nqueue read +.b.*\nqueue read 5%.+\nqueue read own.%u"))
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{
		"a.x": true, "a.x/y": true, "x.b.c.d": true, "5%.x": true, "own.+": true,
		"a": false, "a.": false, "a.x.y": false, "x.b": false, "x.y.b.c": false, "own.x": false,
	} {
		if got := p.Of("+", "").Queue(Read, name); got != want {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
	for _, pattern := range []string{"+.%u", "+.a*", "*.+", "+.>", "a/+"} {
		if _, err := Parse(strings.NewReader("queue read " + pattern)); err == nil {
			t.Errorf("accepted %s", pattern)
		}
	}
}

func TestPatternsGrantNothingToNamesWithWildcards(t *testing.T) {
	p, err := Parse(strings.NewReader("pattern read news\npattern deny own/secret\nuser a+b\ntopic read own/#"))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		user, client, topic string
		want                bool
	}{
		{"ann", "lamp", "news", true},
		{"ann", "lamp#1", "news", false},
		{"a+b", "lamp", "news", false},
		{"a+b", "lamp", "own/news", true},
		{"a+b", "lamp", "own/secret", false},
	} {
		if got := p.Of(c.user, c.client).Topic(Read, c.topic); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
	if !p.Distinguishes("lamp", "lamp#1") || p.Distinguishes("lamp", "door") {
		t.Error("client IDs must differ exactly if only one has a wildcard")
	}
}
