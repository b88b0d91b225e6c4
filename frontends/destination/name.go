package destination

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
)

// Prefixes of internal queue and topic names. Clients cannot use them for their own destinations.
const (
	DurablePrefix        = "dsub/"
	TemporaryPrefix      = "temp/"
	TemporaryTopicPrefix = match.ReplyTopicPrefix
)

// noClientID takes the place of the client ID in the name of a durable subscription that all connections of a user share.
const noClientID = "~"

// MaxParts is the maximum number of destinations that a composite name can list.
const MaxParts = 64

// Kind is the type of a destination.
type Kind uint8

// The kinds of destination, in the order of their OpenWire type codes.
const (
	Queue Kind = iota
	Topic
	TempQueue
	TempTopic
)

// Name identifies a destination in the way that an ActiveMQ client does.
//
// A queue has the same name as in the core. A topic has dots between its levels, and a subscription may use the
// wildcards * and >. A composite name is a list with commas, such as "a,topic://b".
type Name struct {
	Kind Kind
	Text string
	// Literal means that Text is one name, without a scheme or options. A queue's name then has no wildcards either.
	Literal bool
}

// TopicName returns the name of a core topic or topic filter.
func TopicName(topic string) Name {
	return Name{Kind: Topic, Text: string(match.AppendDotted(nil, topic))}
}

// Parts splits a composite name into its destinations, without duplicates. For any other name, Parts returns one
// element. A part has the same kind as n unless it starts with a scheme, such as "topic://". As in ActiveMQ, options
// after a question mark and spaces around a part do not belong to the name.
func (n Name) Parts() ([]Name, error) {
	if n.Kind >= TempQueue || n.Literal || !strings.ContainsAny(n.Text, ",:? ") {
		return []Name{n}, nil
	}
	n.Text, _, _ = strings.Cut(n.Text, "?")
	if strings.Count(n.Text, ",") >= MaxParts {
		return nil, fmt.Errorf("%w: a name can list at most %d destinations", ErrInvalid, MaxParts)
	}
	var parts []Name
	for text := range strings.SplitSeq(n.Text, ",") {
		part := Name{Kind: n.Kind, Text: strings.TrimSpace(text)}
		for kind, scheme := range [...]string{"queue://", "topic://", "temp-queue://", "temp-topic://"} {
			if rest, ok := strings.CutPrefix(part.Text, scheme); ok {
				part = Name{Kind: Kind(kind), Text: rest}
				break
			}
		}
		if part.Text != "" && !slices.Contains(parts, part) {
			part.Text = strings.Clone(part.Text) // a queue must not keep a long list in memory
			parts = append(parts, part)
		}
	}
	if parts == nil {
		return nil, fmt.Errorf("%w: the name is empty", ErrInvalid)
	}
	return parts, nil
}

// ReplyTo returns the name in the syntax of STOMP's reply-to header, such as "/queue/replies".
func (n Name) ReplyTo() string {
	if token, ok := n.token(); ok && n.Kind == Queue {
		return "/reply-queue/" + token
	} else if ok {
		return "/remote-temp-topic/" + token
	}
	switch n.Kind {
	case Queue:
		return "/queue/" + n.Text
	case Topic:
		return "/topic/" + n.Text
	case TempQueue:
		return "/remote-temp-queue/" + n.Text
	}
	return "/remote-temp-topic/" + n.Text
}

// ParseReplyTo is the inverse of [Name.ReplyTo]. It returns false if the header's destination has no Name.
//
// The temporary destination of a STOMP client becomes a name of the kind Queue or Topic that contains the destination's
// secret token. The kinds TempQueue and TempTopic would not work. An ActiveMQ client sends to those only after they
// have been announced to all clients, and the announcement would reveal the token.
func ParseReplyTo(header string) (Name, bool) {
	if strings.Contains(header, ",") {
		header = strings.NewReplacer(
			",/queue/", ",queue://",
			", /queue/", ",queue://",
			",/topic/", ",topic://",
			", /topic/", ",topic://",
		).Replace(header)
	}
	if !strings.HasPrefix(header, "/") {
		return Name{Kind: Queue, Text: header}, header != ""
	}
	kind, rest, _ := strings.Cut(header[1:], "/")
	switch kind {
	case "queue":
		return Name{Kind: Queue, Text: rest}, rest != ""
	case "topic":
		return Name{Kind: Topic, Text: rest}, rest != ""
	case "amq":
		name, ok := strings.CutPrefix(rest, "queue/")
		return Name{Kind: Queue, Text: match.Unescape(name)}, ok && name != ""
	case "exchange":
		key, ok := strings.CutPrefix(rest, "amq.topic/")
		return Name{Kind: Topic, Text: key}, ok && key != ""
	case "reply-queue", "remote-temp-queue":
		if IsToken(rest) {
			return Name{Kind: Queue, Text: TemporaryPrefix + rest}, true
		}
		return Name{Kind: TempQueue, Text: rest}, ValidTemporaryName(rest)
	case "remote-temp-topic":
		if IsToken(rest) {
			return TopicName(TemporaryTopicPrefix + rest), true
		}
		return Name{Kind: TempTopic, Text: rest}, ValidTemporaryName(rest)
	}
	return Name{}, false
}

// token returns the secret token in n, if n is a name that [ParseReplyTo] made for a STOMP temporary destination.
func (n Name) token() (token string, ok bool) {
	switch n.Kind {
	case Queue:
		token, ok = strings.CutPrefix(n.Text, TemporaryPrefix)
	case Topic:
		token, ok = strings.CutPrefix(n.Text, "$temp.")
	}
	return token, ok && IsToken(token)
}

// HideToken returns a text, such as an error about n, without the secret token that n may have.
func (n Name) HideToken(text string) string {
	if token, ok := n.token(); ok {
		return strings.ReplaceAll(text, token, match.ShortToken(token))
	}
	return text
}

// TokenQueue returns the name of the temporary queue with the given token. Queue names appear in logs and monitoring, so the
// name does not reveal the token.
func TokenQueue(token string) string {
	sum := sha256.Sum256([]byte(token))
	return TemporaryPrefix + hex.EncodeToString(sum[:tokenBytes])
}

const tokenBytes = 16

// NewToken returns a random ID for a temporary destination. Anyone who knows the token can send to the destination.
func NewToken() string {
	var b [tokenBytes]byte
	_, _ = rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// IsToken reports whether s has the form of a result of [NewToken].
func IsToken(s string) bool {
	b, err := hex.DecodeString(s)
	return err == nil && len(b) == tokenBytes
}

// HasQueueWildcards reports whether a queue name uses * or > as a wildcard. A frontend must reject such a name.
//
// ActiveMQ supports wildcards for queues, but this broker does not. Treating "orders.*" as an ordinary name would leave
// the client waiting on a queue that nobody sends to.
func HasQueueWildcards(client *core.Client, name string) bool {
	for level := range strings.SplitSeq(name, ".") {
		if level == "*" || level == ">" {
			// If the queue subscribes to a virtual topic, its wildcards select topics and not queues.
			return len(client.VirtualBindings(name)) == 0
		}
	}
	return false
}

// checkQueueName returns an error unless a client may use the name for an ordinary queue.
func checkQueueName(client *core.Client, n Name) error {
	name := n.Text
	switch err := CheckOrdinaryQueue(client, name); {
	case err != nil, n.Literal:
		return err
	case strings.HasPrefix(name, StatisticsPrefix):
		return fmt.Errorf("%w: %.300q only accepts requests for statistics", ErrInvalid, name)
	case HasQueueWildcards(client, name):
		return fmt.Errorf("%w: %.300q contains wildcards, which are supported only for topics", ErrInvalid, name)
	}
	return nil
}

// CheckOrdinaryQueue returns an error if a queue name is malformed, or is reserved for internal queues.
func CheckOrdinaryQueue(client *core.Client, name string) error {
	switch root, _, _ := strings.Cut(name, "/"); {
	case !settings.ValidQueueName(name):
		return fmt.Errorf("%w: the queue name %.300q must have 1-%d bytes of UTF-8 without control characters",
			ErrInvalid, name, settings.MaxQueueNameBytes)
	case client.ReservedQueue(name):
		return fmt.Errorf("%w: the queue name %.300q starts with %s/, which is reserved for internal queues",
			ErrInvalid, name, root)
	}
	return nil
}

// parseTopic converts a topic's name to a core topic filter. As in ActiveMQ, # is an ordinary character.
func parseTopic(name string) (filter string, wild bool, err error) {
	filter, wild, ok := match.ParseDotted(name)
	if !ok || strings.HasPrefix(filter, "$") {
		return "", false, fmt.Errorf(
			"%w: the topic name %.300q is empty, is too long, names a system topic or continues after the wildcard >",
			ErrInvalid, name)
	}
	return filter, wild, nil
}

// escapeName escapes s for use as one segment of a queue name.
func escapeName(s string) string {
	if s == noClientID {
		return "%7E"
	}
	return strings.NewReplacer("%", "%25", "/", "%2F").Replace(s)
}

// maxUserBytes is the length above which userScope replaces an escaped user name with its hash.
const maxUserBytes = 64

// userScope returns the prefix of a user's client IDs and durable subscriptions. It is empty for anonymous clients.
//
// Names are unambiguous because no escaped segment contains a slash or equals noClientID. An anonymous client's
// subscriptions are CLIENT/NAME and ~/TOPIC/NAME, and a user's are USER/CLIENT/NAME and USER/~/TOPIC/NAME.
func userScope(user string) string {
	switch name := escapeName(user); {
	case name == "":
		return ""
	case len(name) <= maxUserBytes:
		return name + "/"
	}
	sum := sha256.Sum256([]byte(user))
	return "%%" + hex.EncodeToString(sum[:16]) + "/"
}
