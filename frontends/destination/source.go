package destination

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/selector"
)

// Source is the core queue or the topics that a subscription reads. Exactly one of Queue and Filters is set.
//
// [Conn.Source] resolves a [Name]. A frontend with its own syntax can fill in a Source itself, and must then keep clients
// from naming reserved queues and other connections' temporary destinations.
type Source struct {
	Label   string // the destination as the client named it, for error messages
	Queue   string
	Filters []string
	// Pattern is an optional routing pattern that a message's topic must match in addition to the only filter; see
	// match.ParseRoutingPattern.
	Pattern   string
	MustExist bool // never create Queue
	Temporary bool // a temporary destination of this connection, to which the ACL does not apply

	named    Name // set for a temporary destination from CreateTemporary
	existing bool // set by DurableSource
}

// Source returns the queue or topics that a consumer of n reads. A composite name may list only topics. Only the
// connection that created a temporary destination may consume from it.
func (c *Conn) Source(n Name) (Source, error) {
	parts, err := n.Parts()
	if err != nil {
		return Source{}, err
	}
	from := Source{Label: n.Text}
	switch first := parts[0]; {
	case len(parts) > 1 && slices.ContainsFunc(parts, func(p Name) bool { return p.Kind != Topic }):
		return from, from.compositeError()
	case first.Kind == Queue:
		from.Queue = first.Text
		return from, checkQueueName(c.client, first)
	case first.Kind >= TempQueue:
		target, err := c.ownTemporary(first)
		from.Queue = target.Queue
		from.Temporary = true
		from.named = first
		if first.Kind == TempTopic {
			from.Filters = []string{target.Topic}
		}
		return from, err
	}
	for _, topic := range parts {
		filter, _, err := parseTopic(topic.Text)
		if err != nil {
			return from, err
		}
		if !slices.Contains(from.Filters, filter) {
			from.Filters = append(from.Filters, filter)
		}
	}
	return from, nil
}

// DurableSource returns the topics and the options of one of the client's durable subscriptions, or [ErrNotFound]. Passing
// them to [Conn.SubscribeJMS] resumes the subscription unchanged.
func (c *Conn) DurableSource(name string) (Source, JMSConsumer, error) {
	k := JMSConsumer{Durable: name}
	queue, err := c.ownDurable(name, false)
	if err != nil {
		return Source{}, k, err
	}
	bindings, err := c.client.Bindings(c.conn.Context(), queue, "", core.MaxQueueBindings)
	from := Source{existing: true}
	var names []string
	for _, b := range slices.DeleteFunc(bindings, addedByOperator) {
		from.Filters = append(from.Filters, b.Filter)
		names = append(names, TopicName(b.Filter).Text)
		k.Selector = selector.StrictSource(b.Options.Selector)
		k.NoLocal = b.Options.NoLocal != ""
	}
	from.Label = strings.Join(names, ",")
	if ignoreNoQueue(err) == nil && names == nil {
		err = fmt.Errorf("%w: there is no durable subscription %.200q", ErrNotFound, name)
	}
	return from, k, err
}

func (s Source) compositeError() error {
	return fmt.Errorf("%w, such as %.300q", ErrComposite, s.Label)
}

// uri returns the value of JMSDestination for the messages that were sent directly to the source. It is empty for an
// ordinary topic, whose messages name it themselves.
func (s Source) uri() string {
	switch {
	case s.named.Kind == TempQueue:
		return "temp-queue://" + s.named.Text
	case s.named.Kind == TempTopic:
		return "temp-topic://" + s.named.Text
	case s.Queue != "":
		return "queue://" + s.Queue
	}
	return ""
}
