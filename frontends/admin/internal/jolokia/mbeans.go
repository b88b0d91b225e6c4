package jolokia

import (
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/broker/plugins/advisory"
)

type mbean struct {
	name       objectName
	attributes attributes
}

// detail says how much a request needs to know about queues and topics.
type detail int

const (
	noDestinations detail = iota
	namesOnly
	withCounts
)

// mbeans finds the MBeans for one HTTP request. What several attributes share is read only once.
type mbeans struct {
	node   Node
	source Source
	topics func() (topicTable, error)
	totals func() (queueTotals, error)
	usage  func() ([]Usage, error)
}

type queueTotals struct {
	Counts
	queues int
}

func newMBeans(node Node, source Source) *mbeans {
	m := &mbeans{node: node, source: source, usage: sync.OnceValues(source.Usage)}
	m.topics = sync.OnceValues(func() (topicTable, error) { return readTopics(source) })
	m.totals = sync.OnceValues(func() (sum queueTotals, err error) {
		err = m.eachQueue("*", withCounts, func(_ string, c Counts) error {
			sum.Add(c)
			sum.queues++
			return nil
		})
		return sum, err
	})
	return m
}

// brokerName returns the name of the broker's MBean. The broker responds to whichever name a request uses for it.
func brokerName(requested objectName) objectName {
	name := requested.patternFor("brokerName")
	if hasWildcard(name) {
		name = advisory.BrokerName
	}
	return objectName{domain: "org.apache.activemq"}.with("type", "Broker").with("brokerName", name)
}

func destinationName(broker objectName, kind, encoded string) objectName {
	return broker.with("destinationType", kind).with("destinationName", encoded)
}

// each visits the MBeans that match a name or pattern.
func (m *mbeans) each(pattern objectName, d detail, visit func(mbean) error) (err error) {
	broker := brokerName(pattern)
	names := pattern.patternFor("destinationName")
	if pattern.matches(broker) {
		err = visit(mbean{broker, m.brokerAttributes(broker)})
	}
	if health := broker.with("service", "Health"); err == nil && pattern.matches(health) {
		err = visit(mbean{health, healthAttributes(m.node)})
	}
	if d == noDestinations {
		return err
	}
	// A pattern matches itself, so these conditions test everything but the destination's name.
	if err == nil && pattern.matches(destinationName(broker, "Queue", names)) {
		err = m.eachQueue(names, d, func(name string, c Counts) error {
			return visit(mbean{destinationName(broker, "Queue", encodeName(name)), queueAttributes(name, c)})
		})
	}
	if err == nil && pattern.matches(destinationName(broker, "Topic", names)) {
		err = m.eachTopic(names, func(name string, table *topicTable) error {
			return visit(mbean{destinationName(broker, "Topic", encodeName(name)), m.topicAttributes(name, table)})
		})
	}
	return err
}

// eachQueue visits the queues whose encoded names match a pattern.
func (m *mbeans) eachQueue(pattern string, d detail, visit func(string, Counts) error) error {
	prefix := literalPrefix(pattern)
	if !hasWildcard(pattern) {
		counts, err := m.source.Counts([]string{pattern})
		switch {
		case err != nil:
			return err
		case counts[0].Exists && !counts[0].Internal:
			return visit(pattern, counts[0])
		case prefix == pattern: // no other name has this encoding
			return nil
		}
	}

	after := ""
	for {
		names, next, err := m.source.Queues(prefix, after)
		if err != nil {
			return err
		}
		names = slices.DeleteFunc(names, func(name string) bool { return !glob(pattern, encodeName(name)) })
		counts := slices.Repeat([]Counts{{Exists: true}}, len(names))
		if d == withCounts && len(names) > 0 {
			counts, err = m.source.Counts(names)
			if err != nil {
				return err
			}
		}

		for i, name := range names {
			if !counts[i].Exists {
				continue
			}
			if err := visit(name, counts[i]); err != nil {
				return err
			}
		}
		if next == "" {
			return nil
		}
		after = next
	}
}

// eachTopic visits the topics whose encoded names match a pattern.
func (m *mbeans) eachTopic(pattern string, visit func(string, *topicTable) error) error {
	table, err := m.topics()
	if _, exact := slices.BinarySearch(table.names, pattern); exact && !hasWildcard(pattern) {
		return visit(pattern, &table)
	}
	prefix := literalPrefix(pattern)
	i, _ := slices.BinarySearch(table.names, prefix)
	for ; err == nil && i < len(table.names) && strings.HasPrefix(table.names[i], prefix); i++ {
		if err = m.source.Pace(1); err == nil && glob(pattern, encodeName(table.names[i])) {
			err = visit(table.names[i], &table)
		}
	}
	return err
}
