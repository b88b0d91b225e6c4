package openwire

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// The advisory topics that announce temporary destinations. A Java client subscribes to both when it connects, and
// refuses to send to a temporary destination that has not been announced. Every user may therefore subscribe to them.
const (
	tempQueueAdvisory = "ActiveMQ.Advisory.TempQueue"
	tempTopicAdvisory = "ActiveMQ.Advisory.TempTopic"
)

const maxAdvisoryConsumers = 16 // per connection

// changeDestination handles DestinationInfo, which creates or deletes a destination.
func (c *conn) changeDestination(cmd *wire.DestinationInfo) error {
	name, err := nameOf(cmd.Destination)
	add := cmd.Operation == wire.DestinationAdd
	switch {
	case err != nil:
		return err
	case !add && cmd.Operation != wire.DestinationRemove:
		return throw(classJMS, "destination operation %d is unknown", cmd.Operation)
	case cmd.Destination.IsTemporary() && add:
		return c.destinations.CreateTemporary(name)
	case cmd.Destination.IsTemporary():
		return c.destinations.DeleteTemporary(name)
	}
	targets, err := c.destinations.Targets(name)
	if err != nil {
		return err
	}
	if add {
		return c.ensureQueues(targets)
	}
	for _, t := range targets {
		if t.Queue == "" || t.Temporary {
			continue // a topic has no state to delete, and a temporary queue belongs to another connection
		}
		if err := c.Client.Delete(c.Context(), t.Queue); err != nil && !errors.Is(err, core.ErrNoQueue) {
			return fmt.Errorf("delete queue %q: %w", t.Queue, err)
		}
	}
	return nil
}

// advisedKinds maps each kind of temporary destination that a subscription to n announces to its advisory topic. It
// returns nil if n names any other destination.
func advisedKinds(n destination.Name) map[destination.Kind]string {
	parts, _ := n.Parts() // an invalid name has no parts, and subscribing reports the error
	var kinds map[destination.Kind]string
	for _, part := range parts {
		kind := destination.TempQueue
		switch part {
		case destination.Name{Kind: destination.Topic, Text: tempQueueAdvisory}:
		case destination.Name{Kind: destination.Topic, Text: tempTopicAdvisory}:
			kind = destination.TempTopic
		default:
			return nil
		}
		if kinds == nil {
			kinds = make(map[destination.Kind]string)
		}
		kinds[kind] = part.Text
	}
	return kinds
}

// addAdvisoryConsumer starts announcing temporary destinations to a consumer. It ignores the prefetch limit, because an
// announcement must reach the client before any request that names the destination for its reply.
func (c *conn) addAdvisoryConsumer(info *wire.ConsumerInfo, topics map[destination.Kind]string) error {
	if len(c.advisories) >= maxAdvisoryConsumers {
		return throw(classResourceAllocation, "a connection can have at most %d consumers of temporary destination advisories", maxAdvisoryConsumers)
	}
	if c.advisories == nil {
		c.advisories = make(map[localID]func())
	}
	s, id := c.server, info.ConsumerID
	c.advisories[localID{id.SessionID, id.Value}] = s.WatchTemporaries(func(n destination.Name, exists bool) {
		topic := wire.Destination{Kind: wire.Topic, Name: topics[n.Kind]}
		if topic.Name == "" {
			return
		}
		change := &wire.DestinationInfo{Destination: wire.Destination{Kind: wire.Queue + wire.DestinationKind(n.Kind), Name: n.Text}}
		if !exists {
			change.Operation = wire.DestinationRemove
		}
		producer, sequence := wire.ProducerID{ConnectionID: wire.ConnectionID(s.id)}, s.sequence.Add(1)
		m := &wire.Message{
			ProducerID: producer, Destination: topic, JMSType: "Advisory", DataStructure: change,
			MessageID: wire.MessageID{ProducerID: producer, ProducerSequenceID: s.advisories.Add(1), BrokerSequenceID: sequence},
		}
		c.Lock()
		defer c.Unlock()
		c.writeLocked(&wire.MessageDispatch{ConsumerID: id, Destination: topic, Message: m})
	})
	return nil
}

func (c *conn) removeAdvisoryConsumer(id localID) {
	if stop := c.advisories[id]; stop != nil {
		stop()
		delete(c.advisories, id)
	}
}
