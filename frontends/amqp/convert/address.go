package convert

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/leasemq/broker/frontends/destination"
)

// scheme returns ActiveMQ's prefix for a kind of destination.
func scheme(kind destination.Kind) string {
	return [...]string{"queue://", "topic://", "temp-queue://", "temp-topic://"}[kind]
}

// ParseAddress returns the destination that an address names, and the options that follow a question mark. An address
// without a prefix names a topic if topic is set, and a queue otherwise. Errors wrap destination.ErrInvalid or
// destination.ErrUnsupported.
//
// The prefixes are those of ActiveMQ (queue://, topic://, temp-queue:// and temp-topic://) and of RabbitMQ (/queue/,
// /topic/, /queues/ and /exchanges/amq.topic/). The names after the last two are percent-encoded, and literal.
func ParseAddress(address string, topic bool) (n destination.Name, options string, err error) {
	address, options, _ = strings.Cut(address, "?")
	for kind := destination.Queue; kind <= destination.TempTopic; kind++ {
		if text, ok := strings.CutPrefix(address, scheme(kind)); ok {
			return destination.Name{Kind: kind, Text: text}, options, nil
		}
	}

	n.Text = address
	if path, ok := strings.CutPrefix(address, "/"); ok {
		prefix, text, _ := strings.Cut(path, "/")
		switch prefix {
		case "queue", "topic":
			n.Text = text
			topic = prefix == "topic"
		case "queues":
			n = destination.Name{Text: text, Literal: true}
			topic = false
		case "exchanges", "exchange":
			routingKey, ok := strings.CutPrefix(text, "amq.topic/")
			if !ok {
				return n, "", fmt.Errorf("%w: the address %.300q; the only exchange is amq.topic, with a routing key",
					destination.ErrUnsupported, address)
			}
			n = destination.Name{Text: routingKey, Literal: true}
			topic = true
		}
	}

	if n.Literal {
		n.Text, err = url.PathUnescape(n.Text)
		hasOptions := topic && strings.Contains(n.Text, "?")
		if err != nil || hasOptions {
			return n, "", fmt.Errorf("%w: the address %.300q has an invalid percent-encoding or a question mark",
				destination.ErrInvalid, address)
		}
	}
	if topic {
		n.Kind = destination.Topic
	}
	return n, options, nil
}

// Address returns an address that [ParseAddress] converts to n, even for a client that knows nothing about topics.
func Address(n destination.Name) string {
	if n.Literal && n.Kind == destination.Queue {
		return "/queues/" + url.PathEscape(n.Text)
	}
	if n.Literal {
		return "/exchanges/amq.topic/" + url.PathEscape(n.Text)
	}
	if n.Kind == destination.Queue && !strings.HasPrefix(n.Text, "/") && !strings.Contains(n.Text, "://") {
		return n.Text
	}
	return scheme(n.Kind) + n.Text
}
