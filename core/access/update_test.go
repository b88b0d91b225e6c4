package access

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func randomLine(r *rand.Rand) string {
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	verb := pick("read ", "write ", "all ", "deny ", "")
	topic, queue := pick("#", "t/+", "t/ann", "t/%u", "t/%c"), pick("*", "ann", "b*", "%u", "%c")
	return pick("user "+pick("ann", "bob", "*", "anonymous", "group:g"), "group "+pick("g", "h"), "member "+pick("ann", "bob", "*"),
		"topic "+verb+topic, "queue "+verb+queue, pick("pattern "+verb+topic, "queue "+verb+queue, "bridge"))
}

// rightsInFile reads a client's rights from the lines of an ACL file, without dividing it into sections.
func rightsInFile(lines []string, user string, groups ...string) *Rights {
	applies := map[string]bool{"user *": true, "user " + user: true}
	for _, g := range groups {
		applies["group "+g] = true
	}
	var own []rule
	bridge := 0
	for range 2 { // the first pass finds the groups
		heading := "user "
		for _, line := range lines {
			switch kind, rest, _ := strings.Cut(line, " "); {
			case kind == "user" || kind == "group":
				heading = line
			case kind == "member":
				applies[heading] = applies[heading] || rest == user || rest == "*"
			case kind != "pattern" && !applies[heading]:
			case kind == "bridge":
				bridge = 1
			default:
				if u, _ := parseRule(kind, rest); kind == "topic" || u.expand(user, "id") {
					own = append(own, u)
				}
			}
		}
	}
	return &Rights{rules: [][]rule{own}, bridge: bridge}
}

func granted(r *Rights) map[string]bool {
	all := map[string]bool{"bridge": r.Bridge()}
	for _, v := range []Verb{Read, Write, Manage} {
		for _, name := range []string{"ann", "bob", "id", "%u"} {
			all[fmt.Sprint(v, " ", name)], all[fmt.Sprint(v, " t/", name)] = r.Queue(v, name), r.Topic(v, "t/"+name)
		}
	}
	maps.DeleteFunc(all, func(_ string, allowed bool) bool { return !allowed })
	return all
}

func TestChangedSectionsDecideLikeTheWholeFile(t *testing.T) {
	seed := rand.Uint64()
	r := rand.New(rand.NewPCG(seed, 0))
	policy, sections, lines := new(Policy), map[string]*Section{}, []string(nil)
	for range 1500 {
		edited := slices.Insert(slices.Clone(lines), r.IntN(len(lines)+1), randomLine(r))
		if len(lines) > 2+r.IntN(25) {
			i := r.IntN(len(lines))
			edited = slices.Delete(slices.Clone(lines), i, i+1)
		}
		text := strings.Join(edited, "\n")
		split, err := Split(strings.NewReader(text))
		if err != nil {
			continue // a member outside a group
		}
		changes := map[string]*Section{}
		for name := range sections {
			changes[name] = nil
		}
		for name, s := range split {
			s.lines, changes[name] = nil, s
		}
		maps.DeleteFunc(changes, func(name string, s *Section) bool { return reflect.DeepEqual(s, sections[name]) })
		next, effect, err := policy.With(changes)
		if err != nil || next.HasBridges() != strings.Contains(text, "bridge") || next.Distinguishes("a", "b") != strings.Contains(text, "%c") {
			t.Fatalf("seed %d: error %v, or wrong totals, for\n%s", seed, err, text)
		}
		for _, user := range []string{"", "ann", "bob", "*", "anonymous", "group:g"} {
			groups := []string{"g", "h"}[:r.IntN(3)]
			had, got := granted(policy.Of(user, "id", groups...)), granted(next.Of(user, "id", groups...))
			if want := granted(rightsInFile(edited, user, groups...)); !maps.Equal(got, want) {
				t.Fatalf("seed %d: %q in %v has %v, want %v, under\n%s", seed, user, groups, got, want, text)
			}
			reported := maps.Equal(had, got) || slices.Contains(effect.Gained, user)
			maps.DeleteFunc(had, func(permission string, _ bool) bool { return got[permission] })
			if !effect.Broad && (!reported || len(had) > 0) {
				t.Fatalf("seed %d: %+v misses the change for %q from %q to %q", seed, effect, user, lines, edited)
			}
		}
		policy, sections, lines = next, split, edited
	}
}

func TestInvalidSectionDeniesItsUsers(t *testing.T) {
	p, _, err := parse(t, "user *\nqueue all *\ntopic all #").With(map[string]*Section{"user:ann": {Rules: []string{"queue forbid ann"}}})
	if err == nil || len(granted(p.Of("ann", ""))) > 0 || !p.Of("bob", "").Queue(Read, "ann") {
		t.Errorf("error %v; ann has %v, and bob has %v", err, granted(p.Of("ann", "")), granted(p.Of("bob", "")))
	}
}
