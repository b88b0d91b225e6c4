// Package driver defines what a bridge needs from a client of another broker's protocol.
package driver

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/bulk"
)

// TracePrefix starts the name of the property with which a link marks a message that may be in a loop.
const TracePrefix = "bridge_trace_"

// KeepAlive is the interval at which a remote must show that it is alive. It is taken to be gone after twice that time.
const KeepAlive = 15 * time.Second

// Results of a send. A driver classifies each refusal by what it concerns. An error that wraps none of these concerns the
// whole sender, which keeps its backlog, pauses and is opened again.
var (
	// ErrPoison means that something is wrong with the message itself, so that sending it again would not help.
	ErrPoison = errors.New("refused permanently")
	// ErrDestination means that the remote refuses the message's topic or queue for now, for example because it is forbidden
	// or full. The link keeps that destination's messages in order and retries them, while other destinations continue.
	ErrDestination = errors.New("refused")
	// ErrUnrouted means that the remote has dropped the message because nothing subscribes to its topic.
	ErrUnrouted = errors.New("the topic has no subscriber")
	// ErrForbidden means that the remote forbids either the message or, by now, the sender's address.
	ErrForbidden = errors.New("forbidden by the remote")
)

// ErrDowngraded means that the remote has accepted a subscription, but with a lower QoS than the link has asked for.
var ErrDowngraded = errors.New("the remote grants the subscription only QoS 0")

// Poison returns an error that wraps ErrPoison.
func Poison(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrPoison, fmt.Sprintf(format, args...))
}

// Refused returns an error that wraps ErrDestination.
func Refused(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDestination, fmt.Sprintf(format, args...))
}

// Dial connects and logs in. The context limits only the call.
type Dial func(context.Context, Options) (Conn, error)

// Options describes a connection.
type Options struct {
	URL            *url.URL
	TLS            *tls.Config // for a URL that uses TLS
	User, Password string
	ClientID       string
	// Filters lists the topic filters for which the connection will have receivers, and Window is their smallest window.
	Filters []string
	Window  int
	// Dropped reports that the driver has dropped one message from the remote. The filter and reason are as for Missed.
	Dropped func(filter string, counted discard.Reason, reason error)
	// Missed reports that messages from the remote were or may have been lost, and why. The filter is one of Filters, or
	// empty if the loss can concern any of them. Missed does not block, and may be called during Dial.
	Missed func(filter string, reason error)
	// Recognized reports whether the remote is a LeaseMQ broker that accepts the user as a bridge. Until it is called, the
	// remote counts as foreign. A driver calls it during Dial, or else before it returns a sender or receiver.
	Recognized func(message.Trust)
	// Uploading reports that another part of a large message has been written, behind which all senders wait.
	Uploading func()

	Account          *budget.Account      // charged for input until it is passed to ReceiverOptions.Deliver
	MaxBodyBytes     int                  // of an incoming message
	Now              func() int64         // the broker's time in Unix milliseconds
	ExpiryFromSender func(at int64) int64 // see core.Client.ExpiryFromSender
	Fail             func(error)          // reports that the connection is unusable; may be called more than once
}

// Connect opens a socket to the URL's host. The ports are the defaults without and with TLS. Until the returned function
// is called, the end of ctx closes the socket.
func (o *Options) Connect(ctx context.Context, plainPort, tlsPort string) (_ net.Conn, keep func() bool, err error) {
	dial := new(net.Dialer).DialContext
	port := plainPort
	if o.URL.Scheme[len(o.URL.Scheme)-1] == 's' {
		dial = (&tls.Dialer{Config: o.TLS}).DialContext
		port = tlsPort
	}
	if o.URL.Port() != "" {
		port = o.URL.Port()
	}
	socket, err := dial(ctx, "tcp", net.JoinHostPort(o.URL.Hostname(), port))
	if err != nil {
		return nil, nil, err
	}
	return socket, context.AfterFunc(ctx, func() { _ = socket.Close() }), nil
}

// Conn is a connection to a remote. It is safe for concurrent use.
//
// A sender or receiver works until its context ends, and must then be closed. It reports a failure that concerns only
// itself to the fail function, which ends that context.
type Conn interface {
	// Sender returns a sender to a queue's address, or to topics if the address is empty.
	Sender(ctx context.Context, address string, fail func(error)) (Sender, error)
	Receiver(ctx context.Context, o ReceiverOptions, fail func(error)) (Receiver, error)
	// Close interrupts all calls, and waits for the connection's goroutines. It may be called more than once.
	Close()
}

// Session is a connection to an MQTT remote. Its receivers get the messages that match their filters, but only Subscribe
// asks the remote for any.
type Session interface {
	// Resumed reports whether the remote still had the session of an earlier connection.
	Resumed() bool
	// AwaitBacklog waits until the messages that the remote had kept for the session seem to have arrived, or the context
	// ends.
	AwaitBacklog(context.Context)
	// Subscribe returns the remote's refusal of each subscription, ErrDowngraded, or nil if it has accepted it as it is.
	Subscribe(context.Context, ...Subscription) (refusals []error, err error)
	// Unsubscribe reports whether the remote says that one of the subscriptions did not exist.
	Unsubscribe(ctx context.Context, filters ...string) (missing bool, err error)
	// Replaying reports whether the remote may have yet to send retained messages that Subscribe has asked for. Only a LeaseMQ
	// remote says so. For any other, Replaying reports whether unacknowledged messages may keep it from sending more.
	Replaying(context.Context) (bool, error)
}

// Subscription describes a subscription of a Session.
type Subscription struct {
	Filter string
	QoS    byte
	// Retained asks for the retained messages. MQTT 3.1.1 always sends them, so it ignores a subscription without this option.
	Retained bool
}

// Placeholder stands for the name of the local queue or topic in the template of an address.
const Placeholder = "{name}"

// An Addresser is a Conn whose addresses need escapes.
type Addresser interface {
	// Address returns the remote's address of a local queue or topic. An empty template selects the default. If the remote
	// could take the name for anything but one destination, the error wraps ErrPoison. Any other error concerns the
	// template.
	Address(template, name string, topic bool) (string, error)
}

// An Orderer is a Conn whose remote may be able to keep a queue's messages in order by itself.
type Orderer interface {
	// OrderedSender is like Conn.Sender, but asks the remote to accept no message after one that it refuses for now. It
	// reports whether the remote has agreed.
	OrderedSender(ctx context.Context, address string, fail func(error)) (_ Sender, ordered bool, _ error)
}

// Sender sends messages. It is not safe for concurrent use.
type Sender interface {
	// Send starts sending messages in order. It may wait for the remote's flow control.
	Send(batch []*Outgoing) error
	Close()
}

// Outgoing is a message for a remote.
type Outgoing struct {
	core.Delivery
	To   string // the remote's name of the topic, if the sender has no address
	Path string // replaces the message's path; only a LeaseMQ remote gets it
	Key  string // the same whenever the message is sent again
	// These fields concern only MQTT.
	AtMostOnce bool   // send the message with QoS 0
	Superseded bool   // the message must not replace the topic's retained message
	ReplyTopic string // if set, replaces the message's response topic
	// Done takes the result once the remote has confirmed or refused the message. It does not block. Call it at most once.
	Done func(error)
}

// Carry returns the carried form of the message, for a remote that trusts the bridge.
func (m *Outgoing) Carry(now int64) []byte {
	sent := m.Stored
	if m.ReplyTopic != "" {
		sent.SetReplyTo(m.ReplyTopic)
	}
	return bulk.Append(sent.AppendCarried(nil, m.Path, now), m.Body)
}

// ReceiverOptions describes a receiver.
type ReceiverOptions struct {
	Address  string // of a queue, or a topic filter
	Selector string
	// Background gives the remote's own consumers precedence.
	Background bool
	// Deliver takes each message, in order. It blocks while the bridge has no room, and fails if the receiver has ended.
	Deliver func(Incoming) error
	// Working reports that the remote has accepted the receiver. It may be called more than once.
	Working func()
	// Retrying reports a failure after which the receiver continues by itself. It calls Working once it has recovered.
	Retrying func(error)
	// Warn reports a problem that does not stop the receiver, but that the operator should fix.
	Warn func(text string)
	// Skip reports a message that is too large to be stored, and that therefore stays at the remote. It does not count
	// toward the limit of Receiver.Grant.
	Skip func(error)
}

// Receiver receives messages. It is not safe for concurrent use.
type Receiver interface {
	// Grant limits the number of messages that have been delivered but not accepted. The limit starts at 0.
	Grant(n int) error
	// Accept starts settling messages at the remote.
	Accept(batch []Incoming) error
	// Close leaves the messages that have not been accepted at the remote.
	Close()
}

// Incoming is a message from a remote.
type Incoming struct {
	Message core.Message
	ID      string // the remote's ID of the message; empty if there is none
	Topic   string // the remote's name of the topic, if the message has one
	// Label is the label that a LeaseMQ remote has given the message. If it is [message.CarriedLabel], Message.Body holds the
	// carried form. It must be empty for any other remote.
	Label string
	// Retain and Unreliable are as in core.TopicPublish.
	Retain, Unreliable bool
	// Replayed is set by the link if the message is one that the remote had retained before the link subscribed.
	Replayed bool
	// Outdated is set by the link if it has sent a retained message to the topic while this one was being replayed.
	Outdated bool
	// ParkedAt is set by the link to the time since which the message has waited in a queue, in Unix milliseconds.
	ParkedAt int64
	// Err says why the message could not be converted. Its body then holds what the remote sent.
	Err error
	// Part is set, together with Err, if the body holds only a part of what the remote sent.
	Part  *Part
	Bytes int // estimated memory
	Token any // for Receiver.Accept
}

// Part identifies one of the consecutive dead letters that hold a message which cannot be stored in one.
type Part struct {
	Of            core.MessageID // the same for all parts
	Number, Count int            // Number starts at 1
	Fingerprint   uint64         // recognizes a retained message that the remote sends again
}

// Split reads size bytes, and passes them to store in parts that fit in a message. It stops at the first error.
func Split(content io.Reader, size, maxBodyBytes int, store func(Part, []byte) error) error {
	partBytes := min(maxBodyBytes, 1<<20)
	part := Part{Of: core.NewMessageID(), Count: (size + partBytes - 1) / partBytes}
	for ; size > 0; size -= partBytes {
		body := make([]byte, min(size, partBytes))
		if _, err := io.ReadFull(content, body); err != nil {
			return err
		}
		part.Number++
		if err := store(part, body); err != nil {
			return err
		}
	}
	return nil
}

// CheckCarriedSize fails if a carried form is too large to be stored as a dead letter, and holds no message that can be stored.
func CheckCarriedSize(data []byte, maxBodyBytes int) error {
	if len(data) <= maxBodyBytes {
		return nil
	}
	m, err := message.DecodeCarried(data)
	if err == nil && len(m.Body) > maxBodyBytes {
		return fmt.Errorf("%w: it has %d bytes, but the size limit is %d", core.ErrTooLarge, len(m.Body), maxBodyBytes)
	}
	return err
}
