package activemq

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
)

// activeMQMatches models ActiveMQ's DestinationMap.
func activeMQMatches(pattern, name []string) bool {
	switch {
	case len(pattern) == 0:
		return len(name) == 0
	case pattern[0] == ">":
		return true
	}
	return len(name) > 0 && (pattern[0] == "*" || pattern[0] == name[0]) && activeMQMatches(pattern[1:], name[1:])
}

// TestACLNeverWidens compares random authorization maps with their conversions. The decisions must be equal.
func TestACLNeverWidens(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	levels := func(limit int, from ...string) (list []string) {
		for range 1 + r.IntN(limit) {
			list = append(list, pick(from...))
		}
		return list
	}
	users := map[string]*user{
		anonymous: {groups: []string{"x", anyGroup}}, "ann": {groups: []string{"y", anyGroup}},
		"b b": {groups: []string{"x", "y", anyGroup}}, "cy": {groups: []string{"z z", anyGroup}}, "x": {groups: []string{"y"}}, "none": {},
	}
	verbs := map[string]access.Verb{"read": access.Read, "write": access.Write, "admin": access.Manage}
	type permission struct {
		kind, verb, group string
		levels            []string
	}
	const rounds = 500
	converted := 0
	for range rounds {
		var model []permission
		text := "<authorizationPlugin><map><authorizationMap><authorizationEntries>\n"
		for range 1 + r.IntN(4) {
			p := permission{kind: pick("queue", "topic"), verb: pick("read", "write", "admin"), group: pick("x", "y", "z z", "*")}
			var names []string
			for range 1 + r.IntN(2) {
				p.levels = levels(3, "a", "a", "b", "b", "*", "*", pick("a/b", "ab", "a b", "$a", "c#", pick("+", "#", "a*", "%u")))
				if r.IntN(3) == 0 {
					p.levels[len(p.levels)-1] = ">"
				}
				model, names = append(model, p), append(names, strings.Join(p.levels, "."))
			}
			text += fmt.Sprintf("<authorizationEntry %s=%q %s=\"other, %s\"/>\n", p.kind, strings.Join(names, ", "), p.verb, p.group)
		}
		doc := &document{properties: new(placeholders)}
		plugin, err := doc.parse("test", []byte(text+"</authorizationEntries></authorizationMap></map></authorizationPlugin>"))
		if err != nil {
			t.Fatal(err)
		}
		acl := convertACL(plugin, users, []pattern{{true, "a.b"}, {true, "b.>"}, {false, "a"}}, nil)
		if len(doc.errs) > 0 {
			continue
		}
		converted++
		policy, err := access.Parse(strings.NewReader(acl))
		if err != nil {
			t.Fatalf("%v\n%s", err, acl)
		}
		for name, u := range users {
			rights := policy.Of(name, "")
			if rights.Queue(0, "dsub/other/a") {
				t.Fatalf("%q can use another user's subscription:\n%s", name, acl)
			}
			for range 150 {
				kind, verb := pick("queue", "topic"), pick("read", "write", "admin")
				target := levels(5, "a", "a", "b", "b", pick("a/b", "ab", "a b", "$a", "c#", "+", "ann"))
				granted := func(verb string) bool {
					return slices.ContainsFunc(model, func(p permission) bool {
						return p.kind == kind && p.verb == verb && slices.Contains(u.groups, p.group) && activeMQMatches(p.levels, target)
					})
				}
				want := granted(verb)
				if kind == "topic" && verb == "write" && !slices.Equal(target, []string{"a", "b"}) { // the topic may not exist
					want = want && granted("admin")
				}
				got := rights.Queue(verbs[verb], strings.Join(target, "."))
				if kind == "topic" {
					topic, _, _ := match.ParseDotted(strings.Join(target, "."))
					got, want = rights.Topic(verbs[verb], topic), want && verb != "admin"
				}
				if got != want {
					t.Fatalf("%q may %s the %s %q: got %v, want %v\n%s\n%s", name, verb, kind, target, got, want, text, acl)
				}
			}
		}
	}
	if converted < rounds/2 {
		t.Errorf("only %d of %d maps were converted", converted, rounds)
	}
}

func TestConsumersOfVirtualTopicsMayReadThem(t *testing.T) {
	const all = ` read="g" write="g" admin="g"`
	const custom = `<destinationInterceptors><virtualDestinationInterceptor><virtualDestinations>
		<virtualTopic prefix="G.*."/></virtualDestinations></virtualDestinationInterceptor></destinationInterceptors>`
	for _, c := range []struct{ interceptors, entry, rule, note string }{
		{"", `queue="Consumer.b.>"` + all, "topic read VirtualTopic/#", "may also subscribe"},
		{"", `queue="*.b.*.o"` + all, "topic read VirtualTopic/o", "may also subscribe"},
		{"", `queue=">" read="g" admin="g"`, "topic read VirtualTopic/#", "CANNOT CREATE"},
		{"", `queue=">" read="g"`, "# topic read VirtualTopic/#", "CANNOT CONSUME"},
		{"", `queue=">" write="g" admin="g"`, "", ""},
		{"", `queue="Consumer.b.other.>"` + all, "", ""},
		{"<destinationInterceptors/>", `queue=">"` + all, "", "stays in effect"},
		{custom, `queue="G.b.orders.*"` + all, "topic read orders/+", "may also subscribe"},
		{custom, `queue="G.b.>"` + all, "topic read #", "includes advisories"},
		{custom, `queue="G.b"` + all, "", ""},
	} {
		r, err := convert(t, Options{}, "activemq.xml", `<broker>`+c.interceptors+`<plugins>
			<simpleAuthenticationPlugin anonymousAccessAllowed="true" anonymousGroup="g"/>
			<authorizationPlugin><map><authorizationMap><authorizationEntries><authorizationEntry `+c.entry+`/>
			</authorizationEntries></authorizationMap></map></authorizationPlugin></plugins></broker>`)
		if err != nil {
			t.Fatal(err)
		}
		rules := slices.DeleteFunc(strings.Split(r.Files["acl"], "\n"), func(line string) bool { return !strings.Contains(line, "topic ") })
		if strings.Join(rules, "\n") != c.rule || !strings.Contains(fmt.Sprint(r.Notes), c.note) {
			t.Errorf("%s: got %q and %v, want %q and %q", c.entry, rules, r.Notes, c.rule, c.note)
		}
	}
}
