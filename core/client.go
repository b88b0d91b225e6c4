package core

import (
	"net"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

// Principal identifies a connected client.
type Principal struct {
	Name     string // user name or access key ID; empty if anonymous
	ClientID string // MQTT client identifier
	// Broker is set if the principal is the broker itself or its operator. The ACL does not apply to such a principal.
	Broker  bool
	FromJWT bool // the name comes from a JSON Web Token

	// OwnedPrefixes lists the reserved queue name prefixes that the principal may use. The node sets it to the prefixes of
	// the plugin that asks for the client.
	OwnedPrefixes []string
	// Operator lets a Broker principal also read and manage the internal queues of all plugins, as the admin API does. It
	// does not allow creating such a queue or adding messages to it.
	Operator bool

	Groups   []string // groups that the authenticator assigned to the user
	Protocol string   // name of the frontend that the client uses
	Remote   net.Addr // the client's address, or nil if there is no connection
	Expires  int64    // when the credential expires, in Unix milliseconds; 0 means never
	// Valid reports whether the credential used to log in is still in effect. It returns false once the credential has
	// been removed or changed. It must be cheap and safe for concurrent use. A nil function means always valid.
	Valid func() bool
}

// Client performs operations on behalf of one authenticated or anonymous user, its Principal. It is safe for concurrent
// use.
//
// Frontends reach the engine only through a Client, so they cannot skip authorization, limits or interceptors.
type Client struct {
	// Chain is optional. A frontend sets it before using the client if a refused publish ends the client's connection.
	Chain *PublishChain

	engine    *Engine
	principal Principal
	cached    atomic.Pointer[cachedRights]

	local       atomic.Pointer[Client] // result of Local; nil until first needed
	onInterrupt func(error)
	interrupted atomic.Bool
	isLocal     bool // the client is a result of Local
}

// Principal returns the identity that the client acts for.
func (c *Client) Principal() Principal { return c.principal }

// ReceiveOptions controls which messages are received and how they are leased. The zero value takes one message without
// waiting, and leases it for the queue's visibility timeout.
type ReceiveOptions struct {
	Max      int   // maximum number of messages; 0 means 1
	MaxBytes int64 // limit on total size, or 0 for none; the first message is returned even if it is larger
	// Visibility is the visibility timeout, up to MaxVisibility. If it is not positive, the queue's timeout applies. With
	// Immediately, the messages stay available to other receives.
	Visibility time.Duration
	Wait       time.Duration // how long to wait for the first message; negative uses the queue's ReceiveWait
	// Alive, if set, reports whether the client is still connected. A receive that had to wait calls Alive before it
	// leases any message. If Alive returns false, the receive fails with context.Canceled, and the message goes to the
	// next waiting receive.
	Alive func() bool
	// Watch, if set, replaces waiting with a callback: the receive ignores Wait and returns at once. If it found no
	// message, the Watch's callback runs later, when a message may have become available. Do not pass the Watch to
	// another receive until its callback has run.
	Watch *Watch
	// MoreCredit applies to a receive with a Watch. It means that the consumer has room for more than Max messages. The
	// queue then still counts the consumer as ready after this receive has returned Max messages. Being ready matters
	// for messages with TTLImmediate, which are delivered only if a consumer is ready when they arrive.
	MoreCredit bool
	// Grant, if set, lets the caller end the receive early, for example when the caller has no room for more messages.
	// The receive calls Grant before it takes each message, with engine locks held. The argument is the message's size,
	// or 0 if the size is unknown. Grant returns false to refuse the message.
	//
	// The first message of a receive is a special case. If Owner is set and Grant refuses that message, the receive
	// fails with context.Canceled. If Owner is nil, the receive returns the first message even if Grant refuses it.
	Grant func(bytes int64) bool
	// AttemptID makes a FIFO receive idempotent: a retry within 5 minutes gets the same messages and
	// receipts.
	AttemptID string
	// ReplayOnly makes the receive return only the messages of an earlier receive with the same AttemptID.
	ReplayOnly bool
	// Owner, if set, ties the leases to a session, so they have no visibility timeout.
	Owner *Owner
	// Selector, if set, restricts the receive to matching messages. A FIFO group is skipped while its first message
	// does not match.
	//
	// A queue supports 1,024 different selectors at a time. A receive that would exceed this limit fails with
	// ErrOverLimit.
	Selector *selector.Selector
	// Consumer, if set, makes a standard queue keep delivering each message group to the same consumer.
	Consumer *Consumer
	// Attachment, if set, identifies the subscriber that is receiving. The receive finds no messages while an exclusive
	// or priority subscriber has precedence. Use it together with Watch.
	Attachment *Attachment

	client *Client // set by Receive, so that a long poll can check the ACL again
}

// SettleAction is the outcome that a consumer chooses for a delivery.
type SettleAction uint8

// Settle actions.
const (
	SettleDelete     SettleAction = iota // acknowledge; the message is never delivered again
	SettleExtend                         // set the visibility timeout to Delay from now; 0 ends the lease
	SettleRelease                        // requeue at the original position after Delay, without counting a failure
	SettleReject                         // count a failure and apply the queue's redelivery policy
	SettleDeadLetter                     // move to the dead-letter queue, or drop if none is configured
	// SettlePoison moves a message that the consumer cannot process to the queue's dead-letter queue. If none is
	// configured, the message moves to Settlement.Fallback. Only settings.Redelivery.PersistentOnly can discard the message.
	//
	// In these cases, the message stays in its queue and is ready again after 10 seconds:
	//   - The destination is unusable, or is the message's own queue.
	//   - The message is already a dead letter, and its queue has no dead-letter queue. Moving the message to the
	//     fallback would erase the name of its source queue, which a redrive needs.
	SettlePoison
	// SettleExpired removes a message that the consumer found to be expired, even if the broker's clock disagrees. The
	// message is dead-lettered if the queue has ExpiredToDLQ set, and is otherwise discarded and counted as expired.
	SettleExpired
	// SettleUnseen requeues a message that never reached the application, such as a prefetched one. It differs from
	// SettleRelease by undoing the delivery: the receive count, the failure count and the redelivered flag return to
	// their earlier values. When a session ends, settle its unseen messages before calling Client.ReleaseOwner.
	SettleUnseen

	numSettleActions
)

// mayDeadLetter reports whether the action can move a message to a dead-letter queue.
func (a SettleAction) mayDeadLetter() bool { return a >= SettleReject && a <= SettleExpired }

// Settlement applies an action to one delivery.
type Settlement struct {
	Handle  string  // receipt in text form
	Receipt Receipt // used if Handle is empty
	Action  SettleAction
	// mustHold is set by Tx.SettleHeld.
	mustHold bool
	// Delay depends on the action. For SettleExtend, it is the new visibility timeout. For an action that requeues the
	// message, it is the time until the message is ready again. With SettleReject, the delay from the queue's
	// redelivery policy takes precedence.
	Delay time.Duration
	// Fallback is required for SettlePoison. It names the dead-letter queue to use if the message's queue has none. If
	// the message's queue is a FIFO queue, ".fifo" is appended to the name. All settlements in one call or transaction
	// must use the same name.
	//
	// The broker creates the fallback on demand, without checking the client's permissions or quota. The name must
	// therefore come from the frontend, never from the client.
	Fallback string
	// Cause optionally explains why the message is dead-lettered. The dead letter carries the first 1 KiB of the text
	// in the user attribute [message.HeaderFailureCause].
	Cause string
}

// valid reports whether the settlement's action and arguments are in range.
func (s *Settlement) valid() bool {
	return s.Delay >= 0 && s.Delay <= MaxVisibility && s.Action < numSettleActions &&
		(s.Action != SettlePoison || settings.ValidQueueName(s.Fallback+".fifo") && s.Fallback != "")
}

// PeekPos is a pagination cursor for Peek. The zero value starts at the oldest message.
type PeekPos struct {
	Shard uint16
	Place Place
	Seq   Seq
}

// Peeked is a message returned by Peek.
type Peeked struct {
	Stored
	State    MessageState // zero if never received
	Place    Place
	InFlight bool // leased, or released with a delay that has not elapsed
	// Receipt lets the caller delete the message without receiving it first. FIFO queues are an exception: they accept
	// the receipt only while the message is in flight. For a message in a memory queue, Receipt is the zero value.
	Receipt Receipt
	// Expired is set if the message has expired but has not been removed yet. Hide such messages from consumers.
	Expired bool
}
