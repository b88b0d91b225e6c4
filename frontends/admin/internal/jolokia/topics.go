package jolokia

import (
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/plugins/advisory"
)

// topic sums up the subscriptions of one topic filter. The broker keeps no other state for a topic.
type topic struct {
	filter    string
	consumers int64  // includes offline durable subscribers, as in ActiveMQ
	counts    Counts // of the subscriptions that receive nothing else; Exists is false if there are none
	published int64  // the most messages that one of those has received
}

type topicTable struct {
	byName    map[string]*topic
	names     []string // sorted; without wildcards
	wildcards []*topic
}

// readTopics derives the topics from the subscriptions. A topic's counts are those of the internal queues that only its
// filter feeds.
func readTopics(source Source) (topicTable, error) {
	subs, err := source.Subscriptions()
	if err != nil {
		return topicTable{}, err
	}

	type binding struct{ filter, queue string }
	connected := map[binding]bool{}
	for _, s := range subs {
		if s.Connected {
			connected[binding{s.Filter, s.Queue}] = true
		}
	}

	table := topicTable{byName: map[string]*topic{}}
	owners := map[string]*topic{} // by queue; nil if the queue's counts are not those of one filter
	for _, s := range subs {
		if strings.HasPrefix(s.Filter, "$") || strings.HasPrefix(s.Filter, advisory.TopicPrefix) {
			continue
		}
		t := table.add(s.Filter)
		offline := s.Internal && !connected[binding{s.Filter, s.Queue}]
		if s.Connected || offline {
			t.consumers++
		}

		owner, known := owners[s.Queue]
		hasOtherTopic := known && owner != t
		if hasOtherTopic || s.Mixed || !s.Internal {
			owners[s.Queue] = nil
		} else {
			owners[s.Queue] = t
		}
	}
	slices.Sort(table.names)

	maps.DeleteFunc(owners, func(_ string, t *topic) bool { return t == nil })
	for queues := range slices.Chunk(slices.Sorted(maps.Keys(owners)), PageSize) {
		counts, err := source.Counts(queues)
		if err != nil {
			return topicTable{}, err
		}
		for i, c := range counts {
			t := owners[queues[i]]
			t.counts.Add(c)
			t.counts.Exists = t.counts.Exists || c.Exists
			t.published = max(t.published, c.Enqueued)
		}
	}
	return table, nil
}

func (table *topicTable) add(filter string) *topic {
	name := string(match.AppendDotted(nil, filter))
	t := table.byName[name]
	if t != nil {
		return t
	}
	t = &topic{filter: filter}
	table.byName[name] = t
	if strings.ContainsAny(filter, "+#") {
		table.wildcards = append(table.wildcards, t)
	} else {
		table.names = append(table.names, name)
	}
	return t
}

// consumers counts the subscribers that receive a topic, including those with wildcards.
func (table *topicTable) consumers(t *topic, source Source) (int64, error) {
	const matchesPerEntry = 100 // take about as long as reading one queue
	n := t.consumers
	for page := range slices.Chunk(table.wildcards, PageSize) {
		if err := source.Pace(len(page) / matchesPerEntry); err != nil {
			return 0, err
		}
		for _, w := range page {
			if match.Covers(w.filter, t.filter) {
				n += w.consumers
			}
		}
	}
	return n, nil
}
