package jolokia

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/plugins/advisory"
)

// attribute is an attribute of an MBean. An int64 stands for a Java long.
type attribute struct {
	name  string
	value any // a value, a getter, or the error that reading the attribute returns
}

// getter computes an attribute only if a request asks for it.
type getter = func() (any, error)

func (a attribute) read() (any, error) {
	switch v := a.value.(type) {
	case getter:
		return v()
	case error:
		return nil, v
	}
	return a.value, nil
}

type attributes []attribute

func (all attributes) find(name string) *attribute {
	if i := slices.IndexFunc(all, func(a attribute) bool { return a.name == name }); i >= 0 {
		return &all[i]
	}
	return nil
}

func (all attributes) read(name string) (any, error) {
	if a := all.find(name); a != nil {
		return a.read()
	}
	if unmeasured(name) {
		return nil, noAttribute("No such attribute: " + name + " (LeaseMQ does not measure it for this MBean)")
	}
	return nil, noAttribute("No such attribute: " + name)
}

// unmeasured reports whether name is one of ActiveMQ's statistics that some or all of the MBeans here lack.
func unmeasured(name string) bool {
	switch name {
	case "ProducerCount", "TotalProducerCount", "TotalConnectionsCount", "ForwardCount",
		"AverageEnqueueTime", "MinEnqueueTime", "MaxEnqueueTime",
		"AverageMessageSize", "MinMessageSize", "MaxMessageSize",
		"BlockedSends", "AverageBlockedTime", "TotalBlockedTime", "CursorMemoryUsage", "CursorPercentUsage",
		"MemoryLimit", "MemoryPercentUsage", "MemoryUsageByteCount", "MemoryUsagePortion",
		"JobSchedulerStoreLimit", "JobSchedulerStorePercentUsage", "StoreMessageSize",
		"EnqueueCount", "DequeueCount", "DispatchCount", "InFlightCount", "ExpiredCount":
		return true
	}
	return false
}

func (c *Counts) err() error {
	if c.Unavailable == "" {
		return nil
	}
	return errors.New(c.Unavailable)
}

// checked returns n, which was derived from c, or an error if c is incomplete.
func (c *Counts) checked(n int64) any {
	if err := c.err(); err != nil {
		return err
	}
	return n
}

func trafficAttributes(c Counts, enqueued int64) attributes {
	return attributes{
		{"EnqueueCount", c.checked(enqueued)},
		{"DequeueCount", c.checked(c.dequeued())},
		{"DispatchCount", c.checked(c.Dispatched)},
		{"InFlightCount", c.checked(c.InFlight)},
		{"ExpiredCount", c.checked(c.Expired)},
	}
}

func queueAttributes(name string, c Counts) attributes {
	return append(attributes{
		{"Name", name},
		{"QueueSize", c.checked(c.Size)},
		{"ConsumerCount", c.checked(c.Consumers)},
		{"StoreMessageSize", c.checked(c.Bytes)},
		{"Paused", c.Paused},
	}, trafficAttributes(c, c.Enqueued)...)
}

func (m *mbeans) topicAttributes(name string, table *topicTable) attributes {
	t := table.byName[name]
	all := attributes{
		{"Name", name},
		{"QueueSize", int64(0)}, // as in ActiveMQ, the subscriptions hold the messages
		{"ConsumerCount", func() (any, error) { return table.consumers(t, m.source) }},
	}
	if t.counts.Exists {
		all = append(all, trafficAttributes(t.counts, t.published)...)
	}
	return all
}

func healthAttributes(n Node) attributes {
	if len(n.Problems) > 0 {
		return attributes{{"CurrentStatus", "Getting Worried {" + strings.Join(n.Problems, ", ") + "}"}}
	}
	return attributes{{"CurrentStatus", "Good"}}
}

// nodeAttributes returns the attributes of the broker's MBean that need no Source.
func nodeAttributes(name string, n Node) attributes {
	return attributes{
		{"BrokerName", name},
		{"BrokerId", advisory.BrokerName},
		{"BrokerVersion", n.Version},
		{"Slave", n.Standby},
		{"Uptime", formatUptime(n.Uptime)},
		{"UptimeMillis", n.Uptime.Milliseconds()},
	}
}

func (m *mbeans) brokerAttributes(broker objectName) attributes {
	return append(nodeAttributes(broker.patternFor("brokerName"), m.node), attributes{
		{"TotalMessageCount", derive(m.totals, func(t queueTotals) any { return t.checked(t.Size) })},
		{"TotalEnqueueCount", m.total(func(c *Counts) int64 { return c.Enqueued }, func(t *topic) int64 {
			if strings.ContainsAny(t.filter, "+#") {
				return 0 // the same messages can also count for their topics
			}
			return t.published
		})},
		{"TotalDequeueCount", m.total((*Counts).dequeued, func(t *topic) int64 { return t.counts.dequeued() })},
		{"TotalConsumerCount", m.total(
			func(c *Counts) int64 { return c.Consumers },
			func(t *topic) int64 { return t.consumers },
		)},
		{"TotalQueuesCount", derive(m.totals, func(t queueTotals) any { return t.queues })},
		{"TotalTopicsCount", derive(m.topics, func(t topicTable) any { return len(t.names) })},
		{"CurrentConnectionsCount", derive(m.usage, countConnections)},
		{"Persistent", derive(m.usage, func(all []Usage) any { return all[0].Persistent })},
		{"MemoryLimit", derive(m.usage, func(all []Usage) any { return fullest(all, memoryPercent).MemoryLimit })},
		{"MemoryPercentUsage", derive(m.usage, func(all []Usage) any {
			return memoryPercent(fullest(all, memoryPercent))
		})},
		{"StoreLimit", derive(m.usage, func(all []Usage) any { return fullest(all, storePercent).StoreLimit })},
		{"StorePercentUsage", derive(m.usage, func(all []Usage) any {
			return storePercent(fullest(all, storePercent))
		})},
		{"TempLimit", int64(0)}, // the broker has no temporary store
		{"TempPercentUsage", 0},
		{"Queues", m.references(destinationName(broker, "Queue", "*"))},
		{"Topics", m.references(destinationName(broker, "Topic", "*"))},
	}...)
}

// derive returns a getter that applies f to the result of read. As for an attribute, f may return an error as its value.
func derive[T any](read func() (T, error), f func(T) any) getter {
	return func() (any, error) {
		v, err := read()
		if err != nil {
			return nil, err
		}
		return attribute{value: f(v)}.read()
	}
}

// total returns a getter for a sum over all queues and topics.
func (m *mbeans) total(ofQueues func(*Counts) int64, ofTopic func(*topic) int64) getter {
	return func() (any, error) {
		queues, queueErr := m.totals()
		table, err := m.topics()
		n := ofQueues(&queues.Counts)
		for _, t := range table.byName {
			n += ofTopic(t)
			err = cmp.Or(err, t.counts.err())
		}
		paceErr := m.source.Pace(min(len(table.byName), PageSize)) // failed work counts too
		return n, cmp.Or(queueErr, queues.err(), err, paceErr)
	}
}

// references lists the matching MBeans, in Jolokia's form for an array of object names.
func (m *mbeans) references(pattern objectName) list {
	return func(yield func(any) error) error {
		return m.each(pattern, namesOnly, func(b mbean) error {
			return yield(object(func(field func(string, any) error) error {
				return field("objectName", b.name.format(true))
			}))
		})
	}
}

func countConnections(all []Usage) any {
	n := 0
	for _, u := range all {
		n += u.Connections
	}
	return n
}

func fullest(all []Usage, percent func(Usage) int) Usage {
	return slices.MaxFunc(all, func(a, b Usage) int { return percent(a) - percent(b) })
}

func memoryPercent(u Usage) int { return percentOf(u.Memory, u.MemoryLimit) }

func storePercent(u Usage) int { return percentOf(u.Store, u.StoreLimit) }

func percentOf(used, limit int64) int {
	if limit <= 0 {
		return 0
	}
	return int(100 * used / limit)
}

// formatUptime formats a duration as ActiveMQ does, such as "2 days 1 hour".
func formatUptime(d time.Duration) string {
	const day = 24 * time.Hour
	count := func(n time.Duration, unit string) string {
		switch n {
		case 0:
			return ""
		case 1:
			return " 1 " + unit
		}
		return fmt.Sprintf(" %d %ss", n, unit)
	}
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%.3f seconds", d.Seconds())
	case d < day:
		return strings.TrimSpace(count(d/time.Hour, "hour") + count(d%time.Hour/time.Minute, "minute"))
	}
	return strings.TrimSpace(count(d/day, "day") + count(d%day/time.Hour, "hour"))
}
