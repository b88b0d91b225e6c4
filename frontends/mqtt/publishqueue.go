package mqtt

import (
	"errors"
	"fmt"
	"strings"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/internal/printable"
)

// maxFIFOGroupBytes is the length limit of an SQS message group ID.
const maxFIFOGroupBytes = 128

// targetQueue returns the queue that a PUBLISH to $queue/NAME sends to. It returns "" for any other topic, and for a
// queue that clients may not use.
func (c *conn) targetQueue(topic string) string {
	if name, ok := strings.CutPrefix(topic, queuePrefix); ok && (sharedQueue{name: name}).valid(c.Client) {
		return name
	}
	return ""
}

// addressToQueue adapts a published message to the queue that it is sent to.
//
// A FIFO queue requires a message group and a deduplication ID, and MQTT has neither. The client ID serves as the group,
// because MQTT keeps the messages of each publisher in order. Client IDs that differ only after maxFIFOGroupBytes
// bytes share a group.
func (c *conn) addressToQueue(queue string, m *core.Message) {
	if strings.HasSuffix(queue, ".fifo") {
		id := c.decoder.clientID
		m.Group = printable.Truncate(id, maxFIFOGroupBytes, "")
		m.DedupID = core.NewMessageID().String()
	}
}

// sendQoS0 sends messages to a queue without acknowledging them. Most failures drop them but keep the connection.
func (c *conn) sendQoS0(queue string, m *core.TopicPublish) error {
	topic := m.Topic
	countDrop := func(_ []core.Published, err error) {
		if err != nil {
			c.dropQoS0(topic, err)
		}
	}
	err := queueError(c.Client.PublishAsync(queue, m.Messages, countDrop))
	countDrop(nil, err)
	r := reasonOf(err)
	invalidBeforeV5 := r == packets.ErrTopicNameInvalid && c.version != wire.V5
	if unavailable(r) || invalidBeforeV5 {
		return coreError("publish", err)
	}
	return nil
}

// queueError reports a missing queue as an invalid topic, and returns other errors unchanged.
func queueError(err error) error {
	if errors.Is(err, core.ErrNoQueue) {
		return fmt.Errorf("%w: %w", core.ErrInvalidTopic, err)
	}
	return err
}
