package queuesettings

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/match"
)

// matcher is the parsed "match" of a policy.
type matcher struct {
	match.Pattern
	text   string // with the wildcards of match.Pattern
	filter bool   // whether it was written as a topic filter, other than a lone #
}

// parseMatch parses a name, a dotted pattern with * and >, or a topic filter with + and #. A rule for topics must use a
// filter, so the other wildcards are an error if the pattern has slashes or the policy applies only to subscriptions.
func parseMatch(p configs.Policy) (m matcher, err error) {
	m.text = replaceLevels(p.Match, map[string]string{"+": "*", "#": ">"})
	m.filter = m.text != p.Match && p.Match != "#"
	levels := strings.FieldsFunc(p.Match, func(r rune) bool { return r == '.' || r == '/' })
	if slices.Contains(levels, "+") || slices.Contains(levels, "#") {
		if err := match.CheckFilterSyntax(p.Match); err != nil {
			return m, fmt.Errorf("%w; for queues, write a pattern such as orders.>", err)
		}
	}
	if m.Pattern, err = match.ParsePattern(m.text); err != nil || m.text == ">" {
		return m, err
	}
	topic := p.Match
	slashed := strings.Contains(p.Match, "/")
	if !slashed {
		topic = strings.ReplaceAll(topic, ".", "/")
	}
	filter := replaceLevels(topic, map[string]string{"*": "+", ">": "#"})
	if strings.Contains(filter, "*") { // a * within a level matches any text, which no filter can express
		if m.filter {
			err = fmt.Errorf("%.100q mixes * with the wildcards + and #", p.Match)
		}
		return m, err
	}
	onlyTopics := len(p.ApplyTo) > 0 && !slices.ContainsFunc(p.ApplyTo, func(scope string) bool {
		return scope != "topics" && scope != "durable" && scope != "non-durable"
	})
	if filter != topic && (slashed || onlyTopics) {
		err = fmt.Errorf("topics and names with slashes use the wildcards + and #: write %.300q instead of %.300q",
			filter, p.Match)
	}
	return m, err
}

// replaceLevels replaces whole levels of a name whose separator is a slash.
func replaceLevels(name string, replacements map[string]string) string {
	levels := strings.Split(name, "/")
	for i, level := range levels {
		if replacement, ok := replacements[level]; ok {
			levels[i] = replacement
		}
	}
	return strings.Join(levels, "/")
}

// matchesQueue reports whether m matches the name of an ordinary queue. A topic filter matches only names with
// slashes, so that a rule for the topics "orders/#" leaves the queue "orders" alone.
func (m matcher) matchesQueue(name string) bool {
	if !m.filter {
		return m.MatchesName(name)
	}
	return strings.Contains(name, "/") && m.text != "*" && m.MatchesName(name)
}

// matchesInternal reports whether m matches the name of an internal queue, such as mqtt/laptop. A general pattern such
// as "*" would do so by accident, so m must either match everything, or have a slash and start with literal text.
func (m matcher) matchesInternal(name string) bool {
	if m.text == ">" {
		return true
	}
	return !strings.HasPrefix(m.text, "*") && strings.Contains(m.text, "/") && m.MatchesName(name)
}
