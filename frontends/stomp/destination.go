package stomp

import (
	"cmp"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
	dest "github.com/leasemq/broker/frontends/destination"
)

// destinationKind is the type of a destination.
type destinationKind uint8

const (
	toQueue     destinationKind = iota
	toTopic                     // a topic, or a filter in SUBSCRIBE
	toTemp                      // /temp-queue/NAME: a temporary queue of this connection
	toTempTopic                 // /temp-topic/NAME: a temporary topic of this connection
	toReply                     // a temporary queue addressed by its random ID; it may belong to another connection
	toNamed                     // a temporary queue or topic of an OpenWire client, addressed by its name
	toMany                      // a comma-separated composite destination
)

// destination is a parsed destination header.
type destination struct {
	kind  destinationKind
	text  string // the header's value, as the client wrote it
	queue string // the queue's name, as the core knows it
	topic string // topic or topic filter, with "/" between its levels
	// pattern is set only for a wildcard name that no topic filter can express, such as a.#.b. A message must then
	// match this pattern in addition to the filter in the topic field.
	pattern string
	dotted  string        // the topic's dotted name; empty for a temporary topic or an emulated exchange
	wild    bool          // topic has wildcards
	create  bool          // create the queue if it is missing and auto_create is on
	parts   []destination // the individual destinations, if the header is a comma-separated list
	named   dest.Name     // set for toNamed
}

const (
	maxCachedDestinations = 64 // per connection
	maxCachedTextBytes    = 256
	cachedOverhead        = 256 // estimated memory of a cache entry, not counting its names
)

// resolve parses a destination header, using the connection's cache.
func (c *conn) resolve(text string) (destination, *fault) {
	if d, ok := c.destinations[text]; ok {
		return d, nil
	}
	d, f := parseDestination(c.Client, strings.Clone(text)) // the cache must not keep the other headers in memory
	if f != nil {
		return d, f
	}
	if len(text) > maxCachedTextBytes || d.kind == toMany {
		return d, nil
	}
	if c.destinations == nil || len(c.destinations) >= maxCachedDestinations {
		c.Account.Add(-c.cacheBytes)
		c.destinations = make(map[string]destination)
		c.cacheBytes = 0
	}
	size := cachedOverhead + 2*len(text)
	c.destinations[d.text] = d
	c.cacheBytes = c.cacheBytes + size
	c.Account.Add(size)
	return d, nil
}

// Destination prefixes, spelled as the broker writes them.
const (
	queuePrefix = "/queue/"
	topicPrefix = "/topic/"
	tempPrefix  = "/temp-queue/"
	replyPrefix = "/reply-queue/"
	// replyTopicPrefix addresses another connection's temporary topic.
	replyTopicPrefix = "/remote-temp-topic/"
)

// exchangeTopic starts the names of the internal topics that emulate RabbitMQ's exchanges.
const exchangeTopic = "$exchange/"

// parseDestination parses a destination in ActiveMQ or RabbitMQ syntax.
//
// A composite destination is a list, such as "/queue/a,/topic/b" or "/queue/a,b".
func parseDestination(client *core.Client, text string) (destination, *fault) {
	list, _ := cutOptions(text) // SUBSCRIBE handles the options
	d := destination{kind: toMany, text: text}
	for rest := strings.ReplaceAll(list, ", /", ",/"); rest != "" || d.parts == nil; {
		one := rest
		if i := strings.Index(rest, ",/"); i >= 0 {
			one = rest[:i]
			rest = rest[i+1:]
		} else {
			rest = ""
		}
		if bad := d.addParts(client, strings.Clone(one)); bad != nil { // a queue must not keep a long header in memory
			return d, bad
		}
	}
	if len(d.parts) == 1 {
		d = d.parts[0]
		d.text = text
	}
	return d, nil
}

// addParts adds the destinations in text, which has at most one prefix, to a composite destination.
func (d *destination) addParts(client *core.Client, text string) *fault {
	texts := []string{text}
	if n, ok := jmsName(text); ok {
		names, err := n.Parts()
		if err != nil {
			return nameFault(err)
		}
		texts = texts[:0]
		for _, name := range names {
			prefixes := [...]string{queuePrefix, topicPrefix, "/remote-temp-queue/", replyTopicPrefix}
			texts = append(texts, prefixes[name.Kind]+name.Text)
		}
	}
	for _, one := range texts {
		part, bad := parseOne(client, one)
		switch {
		case bad != nil:
			return bad
		case slices.ContainsFunc(d.parts, func(other destination) bool { return other.text == one }):
		case len(d.parts) == dest.MaxParts:
			return fail("Invalid destination", "A frame can name at most %d destinations.", dest.MaxParts)
		default:
			d.parts = append(d.parts, part)
		}
	}
	return nil
}

// jmsName returns the name in a destination of ActiveMQ's syntax: /queue/NAME, /topic/NAME, or a bare queue name. Such
// a name has the same meaning as in OpenWire.
func jmsName(text string) (dest.Name, bool) {
	if name, ok := strings.CutPrefix(text, topicPrefix); ok {
		return dest.Name{Kind: dest.Topic, Text: name}, true
	}
	name, ok := strings.CutPrefix(text, queuePrefix)
	return dest.Name{Kind: dest.Queue, Text: name}, ok || !strings.HasPrefix(text, "/")
}

// cutOptions splits ActiveMQ's destination options from a destination, as in "/queue/a?consumer.prefetchSize=1". In
// RabbitMQ's syntax, any other question mark is part of the name.
func cutOptions(text string) (name, options string) {
	if _, ok := jmsName(text); !ok && !strings.Contains(text, "?"+consumerOption) {
		return text, ""
	}
	name, options, _ = strings.Cut(text, "?")
	return name, options
}

// messageDestination converts a client's destination to the form that ActiveMQ and RabbitMQ use in a MESSAGE frame.
// Only the prefix is normalized: for example, "/exchange/amq.topic/a.b" becomes "/topic/a.b". The name keeps its
// spelling.
func messageDestination(text string) string {
	text, _ = cutOptions(text)
	if key, ok := strings.CutPrefix(text, "/exchange/amq.topic/"); ok {
		return topicPrefix + key
	}
	if name, ok := strings.CutPrefix(text, "/amq/queue/"); ok || !strings.HasPrefix(text, "/") {
		return queuePrefix + name
	}
	return text
}

// parseOne parses a single destination that starts with a slash.
func parseOne(client *core.Client, text string) (destination, *fault) {
	kind, rest, ok := strings.Cut(text[1:], "/")
	if !ok {
		return destination{}, unknownDestination(text)
	}
	if n, ok := dest.ParseReplyTo(text); ok && n.Kind >= dest.TempQueue {
		return destination{kind: toNamed, text: text, named: n}, nil
	}
	switch kind {
	case "queue":
		return queueDestination(client, text, rest)
	case "topic":
		return topicDestination(text, rest)
	case "exchange":
		return exchangeDestination(text, rest)
	case "amq":
		if name, ok := strings.CutPrefix(rest, "queue/"); ok {
			d := destination{text: text, queue: match.Unescape(name)}
			return d, nameFault(dest.CheckOrdinaryQueue(client, d.queue))
		}
	case "dsub":
		d := destination{text: text, queue: dest.DurablePrefix + rest}
		if !settings.ValidQueueName(rest) || len(d.queue) > settings.MaxQueueNameBytes {
			return d, invalidDestination(rest, "durable subscription")
		}
		return d, nil
	case "temp-queue", "temp-topic":
		d := destination{kind: toTemp, text: text}
		if kind == "temp-topic" {
			d.kind = toTempTopic
		}
		if !settings.ValidQueueName(rest) {
			return d, invalidDestination(rest, "temporary")
		}
		return d, nil
	case "reply-queue", "remote-temp-queue":
		if !dest.IsToken(rest) {
			return destination{}, invalidDestination(rest, "reply queue")
		}
		return destination{kind: toReply, text: text, queue: dest.TokenQueue(rest)}, nil
	case "remote-temp-topic":
		if !dest.IsToken(rest) {
			return destination{}, invalidDestination(rest, "reply topic")
		}
		return destination{kind: toTopic, text: text, topic: dest.TemporaryTopicPrefix + rest}, nil
	}
	return destination{}, unknownDestination(text)
}

func unknownDestination(text string) *fault {
	return fail("Unknown destination", "'%.200s' is not a valid destination. Use the prefix /queue/, /topic/, "+
		"/exchange/, /amq/queue/, /dsub/, /temp-queue/, /temp-topic/ or /reply-queue/.", text)
}

func invalidDestination(name, kind string) *fault {
	return fail("Invalid destination", "'%.300s' is not a valid %s destination", name, kind)
}

func queueDestination(client *core.Client, text, name string) (destination, *fault) {
	d := destination{text: text, queue: name, create: true}
	return d, cmp.Or(nameFault(dest.CheckOrdinaryQueue(client, name)), rejectForeignSyntax(client, text, name))
}

// nameFault converts an error about a name, which may be nil, to the contents of an ERROR frame.
func nameFault(err error) *fault {
	if err == nil {
		return nil
	}
	return fail("Invalid destination", "%s", strings.TrimPrefix(err.Error(), dest.ErrInvalid.Error()+": "))
}

func topicDestination(text, name string) (destination, *fault) {
	d := destination{kind: toTopic, text: text, dotted: name}
	var ok bool
	d.topic, d.pattern, d.wild, ok = match.ParseRoutingPattern(name)
	if !ok || strings.HasPrefix(d.topic, "$") {
		bad := invalidDestination(name, "topic")
		if name != "" {
			bad.detail += ". The wildcard > must come last. " +
				"A topic must be UTF-8 text within the length limits and must not be a system topic."
		}
		return d, bad
	}
	return d, nil
}

// exchangeDestination parses /exchange/NAME/KEY, where NAME is one of RabbitMQ's built-in exchanges. For amq.topic, KEY
// names an ordinary topic. The other exchanges are emulated with internal topics.
func exchangeDestination(text, rest string) (destination, *fault) {
	exchange, key, _ := strings.Cut(rest, "/")
	d := destination{kind: toTopic, text: text}
	switch exchange {
	case "amq.topic":
		return topicDestination(text, key)
	case "amq.fanout":
		d.topic = exchangeTopic + exchange
	case "amq.direct":
		key = match.Unescape(key)
		escaped := strings.NewReplacer("%", "%25", "/", "%2F", "+", "%2B", "#", "%23").Replace(key)
		d.topic = exchangeTopic + exchange + "/" + escaped
		if match.CheckTopic(d.topic) != nil {
			return d, invalidDestination(rest, "exchange")
		}
	case "":
		return d, invalidDestination(rest, "exchange")
	default:
		return d, fail("not_found", "no exchange '%.200s'. Use amq.topic, amq.fanout or amq.direct.", exchange)
	}
	return d, nil
}

// filters returns the distinct topic filters of a topic or of a list of topics.
func (d *destination) filters() (all []string) {
	for _, part := range d.parts {
		if !slices.Contains(all, part.topic) {
			all = append(all, part.topic)
		}
	}
	if all == nil {
		return []string{d.topic}
	}
	return all
}

// authorizeDurable checks the ACL for /dsub/ destinations. Such a destination names the internal queue of a durable
// subscription, which may belong to another user.
//
// The frontend must do this check because the core does not apply the ACL to internal queues. The core checks all other
// destinations itself.
func (c *conn) authorizeDurable(v access.Verb, d destination) error {
	for _, part := range d.parts {
		if err := c.authorizeDurable(v, part); err != nil {
			return err
		}
	}
	if d.kind != toQueue || !strings.HasPrefix(d.queue, dest.DurablePrefix) {
		return nil
	}
	return c.Client.Authorize(core.OnQueue(v, d.queue))
}
