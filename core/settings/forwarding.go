package settings

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
)

// Forwarding limits.
const (
	MaxCopyTo            = 16   // entries in Forwarding.CopyTo
	MaxPublishTopicBytes = 1024 // length of Forwarding.PublishTopic
)

// Forwarding holds the rules that forward the messages published to a queue, atomically with the publish. A
// destination's own rules are followed too. Messages that arrive by dead-lettering, a move task or a topic binding are
// not forwarded.
//
// A rule is skipped if its destination queue does not exist or is a memory queue, or if the message has already passed
// through that queue. It is also skipped while the client that set it lacks the permissions to do so. If the skipped
// rule is ForwardTo or PublishTopic, the message stays in this queue.
//
// A copy keeps the ID and delay of the original. If the original has no delay, the destination queue's delay applies.
// If the destination is a FIFO queue and the message lacks a group or deduplication ID, the broker supplies them; see
// core.Client.PublishTopic.
type Forwarding struct {
	// CopyTo lists queues that get a copy. A destination is skipped if the message exceeds its size limit. The publish
	// fails if a destination is full and uses OverflowReject.
	CopyTo []string `json:"copy_to,omitzero"`
	// ForwardTo redirects each message to the named queue. The publish fails if the destination is full. The JSON
	// name is persisted.
	ForwardTo string `json:"move_to,omitzero"`
	// PublishTopic is a topic that gets the message instead of this queue. It may contain placeholders: in
	// "orders/{region}", {region} stands for the value of the message's "region" attribute. A missing attribute causes
	// ErrForward. See also AttributeQoS and [Forwarding.SenderChoosesTopic].
	PublishTopic string `json:"publish_topic,omitzero"`
}

// Empty reports whether there are no rules.
func (f *Forwarding) Empty() bool {
	return len(f.CopyTo) == 0 && f.ForwardTo == "" && f.PublishTopic == ""
}

// LeadsTo reports whether ForwardTo or CopyTo names the queue, whose name must not be empty.
func (f *Forwarding) LeadsTo(queue string) bool {
	return f.ForwardTo == queue || slices.Contains(f.CopyTo, queue)
}

// A Destination is a queue or a topic filter to which a queue passes messages. Exactly one field is set.
type Destination struct {
	Queue  string `json:"queue,omitzero"`
	Filter string `json:"filter,omitzero"`
}

// Destinations lists the targets of the named queue's forwarding rules, and its dead-letter queue. Placeholders are
// expanded, or replaced with wildcards in a topic.
func (c *QueueConfig) Destinations(name string) (all []Destination) {
	deadLetter := DeadLetterName(c.Redelivery.DeadLetterQueue, name)
	for _, to := range append(slices.Clip(c.Forwarding.CopyTo), c.Forwarding.ForwardTo, deadLetter) {
		if to != "" {
			all = append(all, Destination{Queue: to})
		}
	}
	if c.Forwarding.PublishTopic != "" {
		all = append(all, Destination{Filter: c.Forwarding.TopicFilter()})
	}
	return all
}

// AnyTopic is the Destination.Filter of a rule for which [Forwarding.SenderChoosesTopic] is true, and of no other rule.
const AnyTopic = "#"

// SenderChoosesTopic reports whether f.PublishTopic is nothing but a placeholder, such as "{to}". The attribute is then a
// whole topic, and may have several levels. The sender needs permission to publish to it, and so does the user who set the
// rule.
func (f *Forwarding) SenderChoosesTopic() bool {
	return strings.HasPrefix(f.PublishTopic, "{") && strings.IndexByte(f.PublishTopic, '}') == len(f.PublishTopic)-1
}

// Message attributes that control Forwarding.PublishTopic.
const (
	AttributeQoS    = message.PropertyQoS    // 0, 1 (default) or 2
	AttributeRetain = message.PropertyRetain // true, false, 1 or 0
)

// A TopicMessage is a message on its way to the topic in Forwarding.PublishTopic.
type TopicMessage struct {
	Topic   string
	Message message.Message
	// Retain and Unreliable come from the attributes AttributeRetain and AttributeQoS. Unreliable stands for QoS 0.
	Retain, Unreliable bool
}

// ToTopic prepares m for the topic f.PublishTopic, whose placeholders it replaces with m's attribute values. Errors
// wrap ErrForward.
func (f *Forwarding) ToTopic(m *message.Message) (p TopicMessage, err error) {
	p.Topic, err = expand(f.PublishTopic, func(name string) (string, error) { return f.placeholder(m, name) })
	if err != nil {
		return p, err
	}
	becameReserved := strings.HasPrefix(p.Topic, "$") && !strings.HasPrefix(f.PublishTopic, "$")
	if match.CheckTopic(p.Topic) != nil || becameReserved {
		return p, fmt.Errorf("%w: %.100q is not a topic", ErrForward, p.Topic)
	}

	// Apply the QoS and retain options among the user's attributes, and copy them to message properties.
	out := *m
	for i := range m.Attributes {
		a := &m.Attributes[i]
		isOption := a.Name == AttributeQoS || a.Name == AttributeRetain
		if a.Kind != message.AttributeUser || !isOption {
			continue
		}
		value := string(a.Value)
		switch {
		case strings.HasPrefix(a.Type, "Binary"):
			value = "" // rejected below
		case a.Name == AttributeRetain && value == "1":
			value = "true"
		case a.Name == AttributeRetain && value == "0":
			value = "false"
		}
		switch {
		case a.Name == AttributeQoS && (value == "0" || value == "1" || value == "2"):
			p.Unreliable = value == "0"
		case a.Name == AttributeRetain && (value == "true" || value == "false"):
			p.Retain = value == "true"
		default:
			return p, fmt.Errorf("%w: the attribute %q is %.100q, but must be %s",
				ErrForward, a.Name, a.Value, attributeValues(a.Name))
		}
		if value != "false" {
			out.Attributes = append(slices.Clip(out.Attributes), message.Attribute{
				Kind:  message.AttributeProperty,
				Name:  a.Name,
				Value: []byte(value),
			})
		}
	}
	p.Message = out
	return p, nil
}

// TopicFilter returns a topic filter that matches every topic that the template f.PublishTopic can produce.
func (f *Forwarding) TopicFilter() string {
	const placeholder = "\x00"
	levels, err := expand(f.PublishTopic, func(string) (string, error) { return placeholder, nil })
	if err != nil || f.SenderChoosesTopic() { // Check refuses an invalid template
		return AnyTopic
	}
	all := strings.Split(levels, "/")
	for i := range all {
		if strings.Contains(all[i], placeholder) {
			all[i] = "+"
		}
	}
	return strings.Join(all, "/")
}

func attributeValues(name string) string {
	if name == AttributeQoS {
		return "0, 1 or 2"
	}
	return "true, false, 1 or 0"
}

// expand replaces each placeholder in a topic template, such as {region} in "orders/{region}". The callback returns the
// text for a placeholder's name.
func expand(pattern string, value func(name string) (string, error)) (string, error) {
	var out strings.Builder
	for {
		before, rest, more := strings.Cut(pattern, "{")
		out.WriteString(before)
		if !more {
			return out.String(), nil
		}
		name, after, closed := strings.Cut(rest, "}")
		if !closed || name == "" {
			return "", fmt.Errorf("%w: topic template %.100q has an empty or unclosed placeholder", ErrForward, pattern)
		}
		v, err := value(name)
		if err != nil {
			return "", err
		}
		out.WriteString(v)
		pattern = after
	}
}

// placeholder returns an attribute's value for insertion into a topic name. The value must be non-empty UTF-8 text
// that contains no wildcard or NUL. It may contain '/' only if it is the whole topic.
func (f *Forwarding) placeholder(m *message.Message, name string) (string, error) {
	forbidden := "/+#\x00"
	if f.SenderChoosesTopic() {
		forbidden = forbidden[1:]
	}
	for i := range m.Attributes {
		a := &m.Attributes[i]
		switch {
		case a.Kind == message.AttributeSystem || a.Name != name:
			continue
		case a.IsBinary() || len(a.Value) == 0 || bytes.ContainsAny(a.Value, forbidden) || !utf8.Valid(a.Value):
			return "", fmt.Errorf("%w: the attribute %.100q cannot be part of a topic", ErrForward, name)
		}
		return string(a.Value), nil
	}
	if name == message.PropertyReplyTo && f.SenderChoosesTopic() {
		if topic := m.ReplyTo(); topic != "" { // from the header reply-to
			return topic, nil
		}
	}
	return "", fmt.Errorf("%w: the message has no attribute %.100q, which the topic needs", ErrForward, name)
}

// Check validates the rules of the named queue. Errors wrap ErrInvalidConfig.
func (f *Forwarding) Check(name string) error {
	bad := func(format string, args ...any) error {
		return fmt.Errorf("%w: %s", ErrInvalidConfig, fmt.Sprintf(format, args...))
	}
	switch {
	case f.Empty():
		return nil
	case len(f.CopyTo) > MaxCopyTo:
		return bad("too many copy destinations: %d, the maximum is %d", len(f.CopyTo), MaxCopyTo)
	case f.ForwardTo != "" && f.PublishTopic != "":
		return bad("messages are moved to a queue or published to a topic, not both")
	case len(f.PublishTopic) > MaxPublishTopicBytes:
		return bad("the topic is %d bytes long, the maximum is %d", len(f.PublishTopic), MaxPublishTopicBytes)
	}
	targets := slices.Clone(f.CopyTo)
	if f.ForwardTo != "" {
		targets = append(targets, f.ForwardTo)
	}
	for i, to := range targets {
		switch {
		case to == name:
			return bad("queue %.100q cannot forward to itself", name)
		case !ValidQueueName(to):
			return bad("forwarding destination %.100q is not a valid queue name", to)
		case slices.Contains(targets[:i], to):
			return bad("duplicate forwarding destination %.100q", to)
		}
	}
	if f.PublishTopic == "" {
		return nil
	}
	topic, err := expand(f.PublishTopic, func(string) (string, error) { return "x", nil })
	if err != nil || match.CheckTopic(topic) != nil {
		return bad("%.100q is not a valid topic or {attribute} template", f.PublishTopic)
	}
	return nil
}
