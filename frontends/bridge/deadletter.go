package bridge

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/printable"
)

const (
	// maxCauseBytes is how much of the cause a dead letter keeps.
	maxCauseBytes = 1 << 10
	// packedProperties names the attribute in which a dead letter keeps the properties that cannot be stored as they are.
	packedProperties = "bridge_properties"
	// partAttribute names the attribute that identifies a driver.Part, in the form "ID NUMBER/COUNT".
	partAttribute = "bridge_part"
)

// reject dead-letters an incoming poison message, unless it is a retained one that has been dead-lettered before.
func (in *inbox) reject(ctx context.Context, m driver.Incoming) (Counts, error) {
	if m.Part == nil || m.Part.Number == 1 {
		in.replayed = m.Replayed
	}
	m.Replayed = in.replayed
	skipped, err := in.setAside(ctx, []driver.Incoming{m}, func(ctx context.Context, _ []driver.Incoming) error {
		return in.deadLetter(ctx, &m)
	})
	switch {
	case err != nil || !complete(&m):
		return Counts{}, err
	case skipped > 0:
		return Counts{Skipped: 1}, nil
	}
	in.status.deadLettered(fmt.Errorf("an incoming message was stored in %s: %w", deadLetterQueue, m.Err))
	return Counts{Poison: 1}, nil
}

// complete reports whether m is a whole message, or the last part of one.
func complete(m *driver.Incoming) bool { return m.Part == nil || m.Part.Number == m.Part.Count }

// deadLetter stores a poison message, from where an operator can redrive it to the link's queue or parking queue.
func (in *inbox) deadLetter(ctx context.Context, m *driver.Incoming) error {
	if err := in.declare(ctx, deadLetterQueue); err != nil {
		return err
	}
	cause := in.cause(m.Err)
	letter := m.Message
	source := in.queue
	if in.Topic != "" {
		letter = topicMessage(m)
		source = in.parkingQueue()
		if err := in.declare(ctx, source); err != nil {
			return err
		}
		cause = fmt.Sprintf("%s (topic %.300q)", cause, m.Topic)
	}
	// A redrive must not deliver a part as a message. A parking queue returns it, because it has no topic, and a part from a
	// queue link has no source.
	storePart := func(part driver.Part, body []byte) error {
		label := core.Attribute{
			Name:  partAttribute,
			Type:  "String",
			Value: fmt.Appendf(nil, "%s %d/%d", part.Of, part.Number, part.Count),
		}
		return in.storeLetter(ctx, core.Message{Body: body, Attributes: []core.Attribute{label}},
			in.parkingQueue(), cause)
	}
	if m.Part != nil {
		return storePart(*m.Part, letter.Body)
	}
	if err := in.storeLetter(ctx, letter, source, cause); !permanent(err) {
		return err
	}
	packed := packProperties(m) // the properties themselves are invalid
	err := in.storeLetter(ctx, core.Message{Body: letter.Body, Attributes: []core.Attribute{packed}}, source, cause)
	if !permanent(err) {
		return err
	}
	cause += "; the parts hold a line with the properties, and then the body"
	content := io.MultiReader(bytes.NewReader(packed.Value), strings.NewReader("\n"), bytes.NewReader(letter.Body))
	return driver.Split(content, len(packed.Value)+1+len(letter.Body), in.client.MaxBodyBytes(), storePart)
}

// storeLetter publishes one message to the dead-letter queue. A redrive moves it to the source, which may be empty.
func (l *link) storeLetter(ctx context.Context, letter core.Message, source, cause string) error {
	note := core.Attribute{
		Name:  message.HeaderFailureCause,
		Type:  "String",
		Value: []byte(printable.Truncate(cause, maxCauseBytes, "")),
	}
	letter.Attributes = append([]core.Attribute{note}, letter.Attributes...)
	letter.Internal = true
	letter.DedupID = ""
	letter.TTL = 0
	letter.ExpiresAt = 0
	letter.Delay = core.Immediately
	if source != "" {
		letter.Imported = &message.ImportedDeadLetter{
			DeadLetter: core.DeadLetter{Source: source, Reason: core.DeadLetterRejected, FirstAt: l.broker.Now()},
		}
	}
	_, err := l.client.Publish(ctx, deadLetterQueue, []core.Message{letter}, nil)
	return err
}

// packProperties returns an attribute that describes all of a message but its body, in JSON.
func packProperties(m *driver.Incoming) core.Attribute {
	type property struct {
		Name  string `json:"name"`
		Type  string `json:"type,omitempty"`
		Value []byte `json:"value"`
	}
	properties := make([]property, len(m.Message.Attributes))
	for i, a := range m.Message.Attributes {
		properties[i] = property{a.Name, a.Type, a.Value}
	}
	value, _ := json.Marshal(map[string]any{ // plain data
		"topic": m.Topic, "group": m.Message.Group, "content_type": m.Message.ContentType, "properties": properties,
	})
	return core.Attribute{Name: packedProperties, Type: "String", Value: value}
}
