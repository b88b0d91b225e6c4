package openwire

import (
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/jms"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func isStatistics(d wire.Destination) bool {
	return !d.IsTemporary() && destination.Name{Text: d.Name}.IsStatistics()
}

// replyStatistics responds to a request for statistics with map messages. As in ActiveMQ, a transaction does not delay
// the replies.
func (c *conn) replyStatistics(request *wire.Message) error {
	if len(request.Properties) > smallFrameBytes || len(request.CorrelationID) > smallFrameBytes {
		return throw(classMessageFormat,
			"the properties and the correlation ID of a request for statistics are limited to %d bytes",
			smallFrameBytes)
	}
	properties, err := wire.DecodeMap(request.Properties)
	if err != nil {
		return err
	}
	c.awaitCommits() // count the connection's earlier sends and acknowledgements
	r := destination.StatisticsRequest{
		Has: func(name string) bool {
			return slices.ContainsFunc(properties, func(p wire.Property) bool { return p.Name == name })
		},
		Encode: func(values []destination.Statistic) (core.Message, error) {
			body := make(wire.Map, len(values))
			for i, v := range values {
				body[i] = wire.Property(v)
			}
			s := c.server
			m := wire.Message{
				Kind:          wire.TypeMapMessage,
				JMSType:       "Advisory",
				CorrelationID: request.CorrelationID,
				Priority:      4,
				Timestamp:     s.broker.Now(),
				MessageID: wire.MessageID{
					ProducerID:         wire.ProducerID{ConnectionID: wire.ConnectionID(s.id)},
					ProducerSequenceID: s.advisories.Add(1),
				},
			}
			m.Content, _ = wire.AppendMap(nil, body) // the names and types are valid
			return jms.ToCore(&m, jms.Options{})
		},
	}
	r.To, _ = nameOf(request.Destination)
	r.ReplyTo, _ = nameOf(request.ReplyTo) // the zero value if there is none
	return c.destinations.ReplyStatistics(r)
}
