package activemq

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/internal/printable"
)

// temporaries is the ACL's name for the temporary destinations of other users.
const temporaries = "temp/jms/*"

// grant is one permission of an authorizationEntry. ActiveMQ adds up all entries that match a destination.
type grant struct {
	pattern
	at    position
	group string
	verb  string // read, write or manage
}

// needsAdmin reports whether the grant lets a group publish to topics that it may not create.
func (g grant) needsAdmin(all []grant) bool {
	return g.topic && g.verb == "write" && !slices.ContainsFunc(all, func(o grant) bool {
		return o.verb == "manage" && o.group == g.group && o.covers(g.pattern)
	})
}

func (g grant) rules() []string {
	if g.topic && g.verb == "manage" {
		return nil // see publishRules
	}
	if g.topic {
		return []string{"topic " + g.verb + " " + g.filter()}
	}
	start := "queue " + g.verb + " "
	name := strings.ReplaceAll(g.name, "*", "+")
	if parent, ok := strings.CutSuffix(name, ".>"); ok {
		return []string{start + parent, start + parent + ".*"}
	}
	return []string{start + strings.ReplaceAll(name, ">", "*")}
}

// convertACL returns the text of an ACL file that gives no access to messages which the plugin withholds.
func convertACL(plugin *element, users map[string]*user, declared []pattern, virtual []virtualTopic) string {
	plugin.guarded = true
	// Both lookups run, and mark what they find as used.
	m := cmp.Or(plugin.child("map", "authorizationMap"), plugin.child("map", "defaultAuthorizationMap"))
	if m == nil {
		plugin.fail("authorizationPlugin: only an authorizationMap with authorizationEntry elements can be converted")
		return ""
	}
	checkGroupClass(m)
	plugin.note(notes.Changed, "authorizationPlugin: read alone lets a user subscribe to a new topic, "+
		"and clients need no rights on the advisory topics to connect")
	var grants []grant
	for _, e := range m.child("authorizationEntries").all("authorizationEntry") {
		grants = append(grants, readGrants(e, e.patterns())...)
	}
	if e := m.child("defaultEntry", "authorizationEntry"); e != nil {
		e.ignore("queue")
		e.ignore("topic")
		grants = append(grants, readGrants(e, everything())...)
	}
	temporary := m.child("tempDestinationAuthorizationEntry", "tempDestinationAuthorizationEntry")
	checkGroupClass(temporary)
	for _, name := range []string{"read", "write", "admin"} {
		temporary.ignore(name) // there may be no users
	}

	lines := []string{"# Rules before the first user or group apply to anonymous clients."}
	members := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(users)) { // anonymous comes first
		groups := users[name].groups
		own := slices.DeleteFunc(slices.Clone(grants), func(g grant) bool { return !slices.Contains(groups, g.group) })
		namesGroup := slices.ContainsFunc(grants, func(g grant) bool { return g.group == name })
		var rules []string
		for _, g := range own {
			needsUserRules := name == anonymous || namesGroup || strings.ContainsFunc(name+g.group, unicode.IsSpace)
			switch {
			case g.needsAdmin(grants):
				rules = appendNew(rules, publishRules(g, own, declared, name)...)
			case needsUserRules: // a member line cannot express this membership
				rules = appendNew(rules, g.rules()...)
			default:
				members[g.group] = appendNew(members[g.group], "member "+name)
			}
		}
		for _, v := range virtual {
			rules = appendNew(rules, consumerRules(v, own, name)...)
		}
		if name != anonymous {
			lines = append(lines, "", "user "+name)
		}
		lines = append(lines, rules...)
		lines = append(lines, temporaryRule(temporary, name, groups))
	}

	lines = append(lines, groupSections(grants, members)...)
	lines = append(lines, "",
		"# Queue wildcards must not reach the durable subscriptions of other users.", "user *", "queue deny dsub/*")
	return strings.Join(lines, "\n") + "\n"
}

func groupSections(grants []grant, members map[string][]string) (lines []string) {
	rules := map[string][]string{}
	for _, g := range grants {
		if !g.needsAdmin(grants) && !strings.ContainsFunc(g.group, unicode.IsSpace) {
			rules[g.group] = appendNew(rules[g.group], g.rules()...)
		}
	}
	for _, group := range slices.Sorted(maps.Keys(rules)) {
		lines = slices.Concat(lines, []string{"", "group " + group}, members[group], rules[group])
	}
	return lines
}

func checkGroupClass(e *element) {
	const standard = jaasPackage + "GroupPrincipal"
	if e.get("groupClass", standard) != standard {
		e.fail("groupClass of %s: only %s is supported", e.name, standard)
	}
}

func readGrants(e *element, patterns []pattern) (grants []grant) {
	checkGroupClass(e)
	groups := map[string][]string{
		"read":   splitList(e.get("read", "")),
		"write":  splitList(e.get("write", "")),
		"manage": splitList(e.get("admin", "")),
	}
	if len(patterns) == 0 {
		e.fail("authorizationEntry needs a queue or topic")
	}
	for _, p := range patterns {
		if invisible := printable.Invisible(p.name); invisible != "" {
			e.fail("authorizationEntry: the ACL cannot express the name %q, which has %s", p.name, invisible)
			continue
		}
		if !p.expressible() {
			e.fail("authorizationEntry: the ACL cannot express the name %q; "+
				"use * and a final > only as whole levels, and no other special characters", p.name)
			continue
		}
		for _, verb := range []string{"read", "write", "manage"} {
			for _, group := range groups[verb] {
				grants = append(grants, grant{p, e.position, group, verb})
			}
		}
	}
	return grants
}

// expressible reports whether an ACL rule would read no more into the name than ActiveMQ does.
func (p pattern) expressible() bool {
	parent := strings.TrimSuffix(p.name, ".>")
	switch {
	case !p.plain(), parent == "", parent != strings.TrimSpace(parent),
		printable.Invisible(p.name) != "", strings.Contains(p.name, "?"):
		return false
	case p.topic:
		return match.CheckFilterSyntax(p.filter()) == nil
	}
	hasPlaceholder := strings.Contains(p.name, "%u") || strings.Contains(p.name, "%c")
	return !hasPlaceholder && match.CheckGlobSyntax(strings.TrimSuffix(p.name, ">")) == nil
}

// publishRules returns a user's rules for a grant to publish. ActiveMQ also requires that the topic exists or that the user
// may create it. In LeaseMQ every topic exists, so the rules cover only those for which that condition always holds.
func publishRules(g grant, own []grant, declared []pattern, name string) (rules []string) {
	available := slices.DeleteFunc(slices.Clone(declared), func(p pattern) bool { return p.wild() || !p.expressible() })
	for _, o := range own {
		if o.verb == "manage" {
			available = append(available, o.pattern)
		}
	}
	for _, p := range available {
		if p.covers(g.pattern) {
			return g.rules()
		}
		if p.overlaps(g.pattern) {
			rules = append(rules, "topic write "+p.intersection(g.pattern).filter())
		}
	}
	g.at.note(notes.Changed, "authorizationEntry %s: "+
		"%s CANNOT PUBLISH to these topics unless it has admin on them or <destinations> lists them; "+
		"to allow all, including new ones, uncomment the rule in the file acl", g.name, describeUser(name))
	return append(rules, "# topic write "+g.filter())
}

// consumerRules returns a user's rules for the consumer queues of a virtual topic. In ActiveMQ, rights on the queue suffice.
// LeaseMQ also requires read on the topic, which reveals nothing new to a user who may both create and read such a queue.
func consumerRules(v virtualTopic, own []grant, name string) (rules []string) {
	for _, readable := range within(own, "read", v.queues()) {
		topics := v.topics(readable.pattern)
		if !topics.expressible() {
			continue
		}
		maySubscribe := granted(own, "read", topics)

		for _, creatable := range within(own, "manage", readable.pattern) {
			fed := v.topics(creatable.pattern)
			if !fed.expressible() {
				continue
			}
			if !maySubscribe {
				rules = append(rules, "topic read "+fed.filter())
				readable.at.note(notes.Changed,
					"authorizationEntry: the users who may create and read %s may also subscribe to %s",
					creatable.name, fed.name)
				if fed.overlaps(pattern{true, "ActiveMQ.Advisory.>"}) {
					readable.at.note(notes.Changed,
						"authorizationEntry: %s includes advisories, which ActiveMQ's consumer queues do not get; "+
							`to withhold them, add "topic deny ActiveMQ/Advisory/#" to the file acl`, fed.name)
				}
			}
			if !granted(own, "write", creatable.pattern) {
				creatable.verb = "write"
				for _, rule := range creatable.rules() {
					rules = append(rules, "# "+rule)
				}
				readable.at.note(notes.Changed,
					"authorizationEntry: %s CANNOT CREATE the consumer queues %s without write on them; "+
						"list them under queues, or uncomment the rules in the file acl",
					describeUser(name), creatable.name)
			}
		}

		if !maySubscribe && !granted(own, "manage", readable.pattern) {
			rules = append(rules, "# topic read "+topics.filter())
			readable.at.note(notes.Changed, "authorizationEntry: %s CANNOT CONSUME from %s without read on the topics %s; "+
				"to allow that, uncomment the rule in the file acl", describeUser(name), readable.name, topics.name)
		}
	}
	return rules
}

// within returns the grants with the verb, narrowed to the destinations that p matches.
func within(grants []grant, verb string, p pattern) (narrowed []grant) {
	for _, g := range grants {
		if g.verb == verb && g.overlaps(p) {
			g.pattern = g.intersection(p)
			narrowed = append(narrowed, g)
		}
	}
	return narrowed
}

// granted reports whether one grant with the verb covers p.
func granted(grants []grant, verb string, p pattern) bool {
	return slices.ContainsFunc(grants, func(g grant) bool { return g.verb == verb && g.covers(p) })
}

// temporaryRule returns the rule for sending to temporary destinations. Without an entry, ActiveMQ does not restrict them.
func temporaryRule(entry *element, name string, groups []string) string {
	allows := func(verb string) bool {
		isMember := func(g string) bool { return slices.Contains(groups, g) }
		return entry == nil || slices.ContainsFunc(splitList(entry.get(verb, "")), isMember)
	}
	if !allows("admin") || !allows("read") || !allows("write") {
		entry.fail("tempDestinationAuthorizationEntry: "+
			"LeaseMQ cannot keep %s from using its own temporary destinations; "+
			"to accept that, list one of its groups in admin, read and write", describeUser(name))
	}
	return "queue write " + temporaries
}

func describeUser(name string) string {
	if name == anonymous {
		return "an anonymous client"
	}
	return "the user " + name
}
