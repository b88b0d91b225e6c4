package destination

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/plugins/advisory"
)

// StatisticsPrefix starts the names of the queues and topics to which clients send requests for statistics.
const StatisticsPrefix = "ActiveMQ.Statistics."

// The message properties that ActiveMQ's statistics plugin interprets. Their values do not matter.
const (
	endListOption   = StatisticsPrefix + "Destination.List.End.With.Null" // may also be appended to the name
	timestampOption = StatisticsPrefix + "Destination.Include.First.Message.Timestamp"
	resetOption     = StatisticsPrefix + "Broker.Reset"
)

// statisticsCost is what reading one queue's counters, which may load the queue, counts toward surveyRate.
const statisticsCost = 10

// Statistic is an entry of a reply to a [StatisticsRequest].
type Statistic struct {
	Name  string
	Value any // a string, bool, int32, int64 or float64
}

// StatisticsRequest is a message to a destination for which [Name.IsStatistics] is true.
type StatisticsRequest struct {
	To, ReplyTo Name                                    // ReplyTo has no text if the message has no reply destination
	Has         func(property string) bool              // reports whether the message has a property
	Encode      func([]Statistic) (core.Message, error) // builds a reply in the requester's protocol
}

// IsStatistics reports whether a message to n is a request for [Conn.ReplyStatistics].
func (n Name) IsStatistics() bool {
	return n.Kind < TempQueue && !n.Literal && strings.HasPrefix(n.Text, StatisticsPrefix)
}

// ReplyStatistics sends the replies of ActiveMQ's statistics plugin, with the client's own permissions. They cover only
// the destinations that the client may read.
func (c *Conn) ReplyStatistics(r StatisticsRequest) error {
	if r.ReplyTo.Text == "" {
		return fmt.Errorf("%w: a request to %.300q needs a reply destination", ErrInvalid, r.To.Text)
	}
	targets, err := c.replyTargets(r.ReplyTo)
	if err != nil {
		return err
	}
	reply := func(values ...Statistic) error {
		if len(values) > 0 {
			values = append(values,
				Statistic{"brokerName", advisory.BrokerName}, Statistic{"brokerId", advisory.BrokerName})
		}
		m, err := r.Encode(values)
		for i := 0; i < len(targets) && err == nil; i++ {
			t := targets[i]
			if err = c.publishReplies(t, m); t.Temporary && t.Queue != "" && c.DropReply(t.Queue, err) {
				err = nil
			}
		}
		return err
	}
	switch subject := strings.TrimPrefix(r.To.Text, StatisticsPrefix); {
	case strings.HasPrefix(subject, "Destination"):
		names, ends := strings.CutSuffix(strings.TrimPrefix(subject[len("Destination"):], "."), endListOption)
		name := Name{Kind: r.To.Kind, Text: strings.TrimSuffix(names, ".")}
		err = c.destinationStatistics(name, r.Has(timestampOption), reply)
		if err == nil && (ends || r.Has(endListOption)) {
			err = reply()
		}
		return err
	case strings.HasPrefix(subject, "Subscription"):
		return c.subscriptionStatistics(reply)
	case !strings.HasPrefix(subject, "Broker"):
		return fmt.Errorf("%w: %.300q must continue with Destination, Broker or Subscription",
			ErrInvalid, StatisticsPrefix)
	case r.Has(resetOption):
		return fmt.Errorf("%w: %s, because statistics cannot be reset", ErrUnsupported, resetOption)
	}
	return c.brokerStatistics(reply)
}

// replyTargets checks that the client may send to its request's reply destination, and creates missing queues.
func (c *Conn) replyTargets(replyTo Name) ([]Target, error) {
	targets, err := c.Targets(replyTo)
	for _, t := range targets {
		if err == nil {
			err = c.AuthorizeSend(t)
		}
		if err == nil && t.Queue != "" && !t.Temporary {
			err = c.EnsureQueue(t.Queue)
		}
	}
	return targets, err
}

func (c *Conn) publishReplies(t Target, msgs ...core.Message) (err error) {
	ctx := c.conn.Context()
	if t.Topic != "" {
		publish := core.TopicPublish{Topic: t.Topic, Messages: msgs, Unreliable: true, Reply: t.Temporary}
		_, err = c.client.PublishTopic(ctx, publish, nil)
	} else {
		_, err = c.client.Publish(ctx, t.Queue, msgs, nil)
	}
	return err
}

// addStats adds the counters of a queue to sum, and reports whether the queue exists. The caller authorizes the client.
func (c *Conn) addStats(sum *core.QueueStats, queue string) (exists bool, err error) {
	if err := c.pace(statisticsCost); err != nil {
		return false, err
	}
	s, err := c.server.client.Stats(c.conn.Context(), queue)
	consumers := sum.Consumers + s.Consumers
	sum.Add(s)
	sum.Consumers = consumers
	return err == nil, ignoreNoQueue(err)
}

func (c *Conn) destinationStatistics(n Name, timestamp bool, reply func(...Statistic) error) error {
	parts, err := n.Parts()
	for i := 0; i < len(parts) && err == nil; i++ {
		if parts[i].Kind == Topic {
			err = c.topicStatistics(parts[i].Text, reply)
		} else {
			err = c.queueStatistics(parts[i].Text, timestamp, reply)
		}
	}
	return err
}

func (c *Conn) queueStatistics(text string, timestamp bool, reply func(...Statistic) error) error {
	visit := func(name string) error {
		var s core.QueueStats
		if exists, err := c.addStats(&s, name); !exists {
			return err
		}
		values := append(counters(s), Statistic{"destinationName", "queue://" + name})
		if timestamp {
			if first, _, _ := c.client.Peek(c.conn.Context(), name, core.PeekPos{}, 1); len(first) > 0 {
				values = append(values, Statistic{"firstMessageTimestamp", first[0].EnqueuedAt})
			}
		}
		return reply(values...)
	}
	if !strings.ContainsAny(text, "*>") {
		if !c.sees(core.Target{Queue: text}) {
			return nil // as for a queue that does not exist
		}
		return visit(text)
	}
	pattern, err := match.ParsePattern(text)
	if err != nil {
		return fmt.Errorf("%w: %.300q: %w", ErrInvalid, text, err)
	}
	return c.visitQueues(pattern.LiteralPrefix(), func(name string) error {
		if !pattern.MatchesName(name) {
			return nil
		}
		return visit(name)
	})
}

// topicStatistics replies with the sums over each topic's subscriptions, except that a message counts as enqueued once.
func (c *Conn) topicStatistics(text string, reply func(...Statistic) error) error {
	wanted, _, err := parseTopic(text)
	if err != nil {
		return err
	}
	return c.visitTopics(func(filter string, use topicUse) error {
		if !match.Covers(wanted, filter) {
			return nil
		}
		var sum core.QueueStats
		var enqueued uint64
		for queue := range use.queues {
			before := sum.Enqueued
			if c.client.ReservedQueue(queue) { // an ordinary queue has its own permissions and statistics
				if _, err := c.addStats(&sum, queue); err != nil {
					return err
				}
			}
			enqueued = max(enqueued, sum.Enqueued-before)
		}
		sum.Consumers = use.consumers
		values := append(counters(sum), Statistic{"destinationName", "topic://" + TopicName(filter).Text})
		values[0].Value = int64(enqueued)
		return reply(values...)
	})
}

func (c *Conn) brokerStatistics(reply func(...Statistic) error) error {
	var sum core.QueueStats
	err := c.visitQueues("", func(name string) error {
		_, err := c.addStats(&sum, name)
		return err
	})
	if err != nil {
		return err
	}
	values := append(counters(sum), Statistic{"storeUsage", sum.Bytes})
	values = appendAll(values, int64(0), "storeLimit tempUsage tempLimit")
	values = appendAll(values, int32(0), "storePercentUsage tempPercentUsage")
	return reply(appendAll(values, "", "openwire ssl stomp stomp+ssl vm dataDirectory")...)
}

// subscriptionStatistics replies once for each consumer. The consumers of other users are listed only if the client may
// also read the advisories about them.
func (c *Conn) subscriptionStatistics(reply func(...Statistic) error) error {
	return c.visitConsumers(func(l *listing) error {
		d := &l.Consumer
		e := l.started(1)
		p, _ := advisory.Existing(c.client, &e, "#")
		if l.User != c.user && c.client.Check(core.OnTopic(access.Read, p.Topic)) != nil {
			return nil
		}
		var s core.QueueStats
		if c.client.ReservedQueue(l.Queue) || c.sees(core.Target{Queue: l.Queue}) {
			if _, err := c.addStats(&s, l.Queue); err != nil {
				return err
			}
		}
		text, _, _ := strings.Cut(strings.TrimPrefix(d.ID, l.Peer.ID+":"), ":")
		session, _ := strconv.ParseInt(text, 10, 64) // the broker wrote the number
		return reply([]Statistic{
			{"destinationName", cmp.Or(d.Queue, TopicName(d.Topic).Text)},
			{"clientId", l.Peer.ClientID},
			{"connectionId", l.Peer.ID},
			{"sessionId", session},
			{"selector", d.Selector},
			{"enqueueCounter", int64(s.Enqueued)},
			{"dequeueCounter", dequeued(s)},
			{"dispatchedCounter", dequeued(s) + s.InFlight},
			{"dispatchedQueueSize", s.InFlight},
			{"prefetchSize", int32(d.Prefetch)},
			{"maximumPendingMessageLimit", int32(d.PendingLimit)},
			{"exclusive", d.Exclusive},
			{"retroactive", false},
			{"slowConsumer", false},
		}...)
	})
}

func dequeued(s core.QueueStats) int64 { return max(int64(s.Enqueued)-s.Messages, 0) }

// counters returns the entries that destinations and the broker have in common, starting with enqueueCount. As in
// ActiveMQ, a scheduled message does not count toward the size.
func counters(s core.QueueStats) []Statistic {
	values := []Statistic{
		{"enqueueCount", int64(s.Enqueued)},
		{"size", s.Messages - s.Delayed},
		{"dequeueCount", dequeued(s)},
		{"dispatchCount", dequeued(s) + s.InFlight},
		{"expiredCount", int64(s.Expired)},
		{"inflightCount", s.InFlight},
		{"consumerCount", int64(s.Consumers)},
		{"averageMessageSize", s.Bytes / max(s.Messages, 1)},
	}
	// The broker does not measure these values, but a Java client that reads a missing number gets an exception.
	values = appendAll(values, int64(0), "producerCount messagesCached memoryUsage memoryLimit")
	values = appendAll(values, int32(0), "memoryPercentUsage")
	return appendAll(values, 0.0, "averageEnqueueTime minEnqueueTime maxEnqueueTime")
}

func appendAll(values []Statistic, value any, names string) []Statistic {
	for name := range strings.FieldsSeq(names) {
		values = append(values, Statistic{name, value})
	}
	return values
}
