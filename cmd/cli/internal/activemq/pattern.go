package activemq

import (
	"slices"
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/core/match"
)

// pattern is a destination in ActiveMQ's syntax: the level "*" matches one level, and a final ">" matches zero or more.
type pattern struct {
	topic bool
	name  string
}

// parsePatterns splits a composite name, whose parts may choose their kind with queue:// or topic://.
func parsePatterns(text string, topic bool) (list []pattern) {
	for _, name := range splitList(text) {
		p := pattern{topic, name}
		kind, rest, ok := strings.Cut(name, "://")
		if ok && strings.Contains(text, ",") && (kind == "queue" || kind == "topic") {
			p = pattern{kind == "topic", rest}
		}
		for strings.HasSuffix("."+p.name, ".>.>") {
			p.name = strings.TrimSuffix(p.name, ".>")
		}
		list = append(list, p)
	}
	return list
}

func everything() []pattern { return []pattern{{false, ">"}, {true, ">"}} }

// patterns returns the destinations in the attribute queue or topic.
func (e *element) patterns() []pattern {
	if e.has("queue") && e.has("topic") {
		e.fail("%s has both queue and topic, of which ActiveMQ uses only one: write two entries", e.name)
	}
	return append(parsePatterns(e.get("queue", ""), false), parsePatterns(e.get("topic", ""), true)...)
}

// listed returns the destinations in the children <queue> and <topic>.
func (e *element) listed() (list []pattern) {
	for _, d := range e.all("queue", "topic") {
		name, _, hasOptions := strings.Cut(d.get("physicalName", d.get("name", "")), "?")
		if hasOptions {
			d.note(notes.NotSupported, "the options of the %s %s: set them in the clients", d.name, name)
		}
		list = append(list, parsePatterns(name, d.name == "topic")...)
	}
	return list
}

func (p pattern) levels() []string { return strings.Split(p.name, ".") }

func (p pattern) wild() bool {
	return slices.Contains(p.levels(), "*") || slices.Contains(p.levels(), ">")
}

// plain reports whether every * and > is a wildcard. In "orders*", ActiveMQ takes the * literally, but LeaseMQ does not.
func (p pattern) plain() bool {
	return p.filter() != "" && !slices.ContainsFunc(p.levels(), func(level string) bool {
		return len(level) > 1 && strings.ContainsAny(level, "*>")
	})
}

// filter returns the topic filter with the same levels, or "" if there is none.
func (p pattern) filter() string {
	if filter, _, ok := match.ParseDotted(p.name); ok {
		return filter
	}
	return ""
}

// selector returns the pattern in the syntax of policies and bridge links, or "" if that syntax cannot express it.
func (p pattern) selector() string {
	if !p.plain() {
		return ""
	}
	if p.topic {
		return p.filter()
	}
	wildWithSlash := p.wild() && strings.Contains(p.name, "/")
	if _, err := match.ParsePattern(p.name); err != nil || wildWithSlash {
		return ""
	}
	return p.name
}

func (p pattern) covers(o pattern) bool {
	return p.topic == o.topic && match.Covers(p.filter(), o.filter())
}

func (p pattern) overlaps(o pattern) bool {
	return p.topic == o.topic && match.Overlap(p.filter(), o.filter())
}

// intersection returns the pattern for the names that two overlapping patterns both match.
func (p pattern) intersection(o pattern) pattern {
	a := p.levels()
	b := o.levels()
	var levels []string
	for i := range min(len(a), len(b)) {
		starCoversA := b[i] == "*" && a[i] != ">"
		if b[i] == ">" || starCoversA {
			a, b = b, a // b is the more specific at this level
		}
		if a[i] == ">" {
			levels = append(levels, b[i:]...)
			break
		}
		levels = append(levels, b[i])
	}
	return pattern{p.topic, strings.Join(levels, ".")}
}
