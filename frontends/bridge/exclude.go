package bridge

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/match"
)

// excludedQueues returns the patterns in the setting exclude of a queue link. It leaves out invalid ones.
func (l *Link) excludedQueues() (patterns []match.Pattern) {
	for _, text := range l.Exclude {
		if p, err := match.ParsePattern(text); err == nil && l.Queue != "" {
			patterns = append(patterns, p)
		}
	}
	return patterns
}

func matchesAny(patterns []match.Pattern, queue string) bool {
	return slices.ContainsFunc(patterns, func(p match.Pattern) bool { return p.MatchesName(queue) })
}

// excludesTopic reports whether a topic link leaves out a local topic.
func (l *Link) excludesTopic(topic string) bool {
	return slices.ContainsFunc(l.Exclude, func(filter string) bool { return match.Matches(filter, topic) })
}

// excludesLink reports whether a queue link is known to leave out all queues of another.
func (l *Link) excludesLink(other *Link) bool {
	if slices.Contains(l.Exclude, other.Queue) {
		return true
	}
	return !other.isPattern() && matchesAny(l.excludedQueues(), other.Queue)
}

// exclude checks the setting exclude of a link that has either a queue or a topic.
func (k *checker) exclude(key string, l *Link) {
	for i, text := range l.Exclude {
		key := fmt.Sprintf("%s.exclude[%d]", key, i)
		if l.Topic != "" {
			err := cmp.Or(match.CheckFilter(text), match.CheckFilterSyntax(text))
			k.refuse(err != nil, key, "%v", err)
			continue
		}
		_, err := match.ParsePattern(text)
		k.refuse(err != nil, key, "%v", err)
		k.refuse(!l.isPattern(), key, "only a link whose queue is a pattern can exclude queues")
	}
}
