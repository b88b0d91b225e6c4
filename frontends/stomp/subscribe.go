package stomp

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// ackMode is a subscription's acknowledgement mode.
type ackMode uint8

const (
	ackAuto       ackMode = iota // a message is deleted once it is written to the socket
	ackClient                    // an ACK covers a message and all earlier ones
	ackIndividual                // an ACK covers one message
)

const (
	maxSubscriptions = dest.MaxConsumers // per connection
	maxIDBytes       = 1024              // maximum length of a subscription ID
)

// unsubscribeGrace is how long ACKs are still accepted after UNSUBSCRIBE.
const unsubscribeGrace = 5 * time.Second

// maxAutoAckWait limits awaitAutoAcksLocked, because the client may not be reading.
const maxAutoAckWait = 100 * time.Millisecond

// subscription is a STOMP subscription. It implements [push.Sink].
type subscription struct {
	*dest.Subscription
	conn        *conn
	consumer    *push.Consumer
	id          string // chosen by the client; optional in STOMP 1.0
	key         string // the subscription's ID, or "/" plus its destination if it has no ID
	number      uint64 // assigned by the broker; part of the [ackID] of each delivery
	destination string // if set, replaces the destination header of every MESSAGE
	subscribed  string // the SUBSCRIBE frame's destination, spelled as MESSAGE frames spell it
	mode        ackMode
	digest      [sha256.Size]byte // of the SUBSCRIBE headers; see digestOf
	frameBytes  int               // size of the SUBSCRIBE headers, which the subscription keeps in memory
	maxMessages int               // prefetch limit in messages
	maxBytes    int64             // prefetch limit in body bytes
	ackTimeout  int64             // time that the client has to acknowledge a message, in milliseconds; 0 means no limit

	request     dest.SubscribeOptions // what SUBSCRIBE asked for
	args        *queueArguments       // settings for the queue, used only if this subscription creates it
	noEndMarker bool                  // when browsing, omit the final "browser:end" message

	batchTime int64 // when delivery of the current batch began, in Unix milliseconds

	// Guarded by the connection's lock.
	unsubscribed bool
	done         bool  // the consumer has finished
	hasGroups    bool  // a sticky group has been assigned to the subscription, which never happens in a FIFO queue
	graceStart   int64 // when the grace period for ACKs after UNSUBSCRIBE began, in Unix milliseconds
	unacked      unackedList
	lastSeq      uint64 // number of the latest delivery; each subscription counts its own deliveries from 1
	usedMessages int    // messages that count toward the maxMessages prefetch limit
	usedBytes    int64  // bytes that count toward the maxBytes prefetch limit
}

// subscribe handles SUBSCRIBE. Messages start to flow only after the broker has replied to all earlier frames.
func (c *conn) subscribe(f *frame.Frame) *fault {
	text, ok := f.Lookup("destination")
	if !ok {
		return fail("Missing destination", "SUBSCRIBE must have the header 'destination'.")
	}
	d, bad := c.resolve(text)
	if bad != nil {
		return bad
	}
	s := &subscription{conn: c, subscribed: messageDestination(text)}
	notPlainTopic := func(p destination) bool { return p.dotted == "" || p.pattern != "" }
	if d.kind == toMany && !slices.ContainsFunc(d.parts, notPlainTopic) {
		d.kind = toTopic // a list of topics
		s.subscribed = messageDestination(d.parts[0].text)
	}
	addDestinationOptions(f, text)
	normalizeConsumerHeaders(f)
	for i, h := range f.Headers {
		s.frameBytes += len(h.Name) + len(h.Value)
		if bad := c.checkSubscribeHeader(&f.Headers[i], &d); bad != nil && !f.Repeats(i) {
			return bad
		}
	}
	s.id, ok = f.Lookup("id")
	s.key = s.id
	switch {
	case !ok && c.version != frame.V10:
		return missingHeader(frame.Subscribe, "id")
	case !ok:
		s.key = "/" + text // STOMP 1.0 allows omitting the ID, so identify the subscription by destination
	case len(s.id) > maxIDBytes:
		return invalidHeader("id", s.id, "at most 1024 bytes long")
	}
	s.digest = digestOf(f)
	if c.acceptRepeated(s, f.Get("receipt")) {
		return nil
	}
	bad = s.parseOptions(f)
	if bad == nil {
		bad = c.checkNewSubscription(s)
	}
	if bad != nil {
		return bad
	}
	from, bad := s.source(f, d)
	if bad != nil {
		return bad
	}
	s.request.Check = s.checkQueue
	s.request.Configure = s.args.forQueue(c.Client)
	s.request.ConfigureBuffer = s.args.applyToMemory
	return c.addSubscription(s, from, f.Get("receipt"))
}

// source returns what the subscription reads, and completes s.request with the headers that depend on the kind of
// destination.
func (s *subscription) source(f *frame.Frame, d destination) (from dest.Source, bad *fault) {
	from.Label = d.text
	switch {
	case s.request.Browse && d.kind != toQueue:
		bad = fail("Unsupported header", "'browser' is supported only for queues.")
	case d.kind != toTopic && subscriptionName(f) != "":
		bad = fail("Invalid destination", "A durable subscription requires a topic, but the destination is '%.200s'.",
			d.text)
	case d.kind == toQueue:
		from.Queue = d.queue
		from.MustExist = !d.create
		if s.request.Private {
			s.makePrivate()
		}
	case d.kind == toTopic:
		from.Filters = d.filters()
		from.Pattern = d.pattern
		bad = s.parseTopicOptions(f)
	case d.kind == toTemp && s.args.configuresQueue():
		bad = fail("Unsupported header", "A temporary queue cannot have queue arguments.")
	case d.kind == toTemp:
		s.destination = d.text
		from.Temporary = true
		if from.Queue, bad = s.conn.temporaryQueue(d.text); bad == nil {
			s.conn.dropImplicit(from.Queue)
		}
	case d.kind == toTempTopic:
		d, bad = s.conn.sendTarget(d)
		s.destination = d.text
		from.Filters = []string{d.topic}
		from.Temporary = true
	case d.kind == toMany:
		bad = fail("Invalid destination",
			"SUBSCRIBE requires a single destination or a list of topics in which # comes only last, but got '%.200s'.",
			d.text)
	default:
		bad = fail("Access refused", "'%.200s' is a send-only destination.", d.text)
	}
	return from, bad
}

// checkQueue fails if the subscription cannot use the named stored queue.
func (s *subscription) checkQueue(queue string) error {
	if len(queue) > settings.MaxQueueNameBytes {
		return fail("Invalid destination", "The durable subscription's queue name exceeds %d bytes.",
			settings.MaxQueueNameBytes)
	}
	if bad := s.conn.checkArguments(queue, s.args); bad != nil {
		return bad
	}
	return nil
}

// subscribeFault converts an error of [dest.Conn.Subscribe] to the contents of an ERROR frame.
func (s *subscription) subscribeFault(err error, destination string) *fault {
	refused, isRefused := errors.AsType[*dest.RefusedError](err)
	switch {
	case isRefused:
		destination = refused.Queue
	case errors.Is(err, selector.ErrSyntax):
		return fail("Invalid destination", "The topic pattern and the selector are too large together: %v.", err)
	case errors.Is(err, dest.ErrClientID):
		return missingClientID()
	case errors.Is(err, dest.ErrPatternConflict):
		return fail("Invalid destination",
			"The queue '%.200s' already has a pattern that differs only after the first #. Use another queue.",
			s.request.Queue)
	case errors.Is(err, dest.ErrComposite):
		return fail("Invalid destination", "'durable' and 'x-queue-name' require a single topic, but got '%.200s'.",
			destination)
	case errors.Is(err, dest.ErrInvalid) && s.request.Queue != "":
		return invalidHeader("x-queue-name", s.request.Queue, "a valid queue name")
	}
	return coreFault(err, destination)
}

// makePrivate applies RabbitMQ's 'exclusive' header. The subscription becomes the queue's only consumer. If
// the subscription creates the queue, the queue is marked auto-delete.
func (s *subscription) makePrivate() {
	s.request.Exclusive = true
	s.args = s.args.with("auto-delete", "true")
	// An exclusive consumer does not survive a broker restart. If a restart leaves the queue behind, have it deleted
	// almost immediately.
	s.args.orphanExpiry = time.Millisecond
}

// digestOf returns a hash of the headers that apply, except the receipt. Their order does not matter.
func digestOf(f *frame.Frame) [sha256.Size]byte {
	var headers []string
	for i, h := range f.Headers {
		if h.Name != "receipt" && !f.Repeats(i) {
			headers = append(headers, fmt.Sprintf("%q%q", h.Name, h.Value))
		}
	}
	slices.Sort(headers)
	return sha256.Sum256([]byte(strings.Join(headers, "")))
}

// acceptRepeated reports whether an identical subscription is running, and if so, sends the receipt. Perl's Net::Stomp
// repeats SUBSCRIBE if it loses a connection while it is reconnecting.
func (c *conn) acceptRepeated(s *subscription, receipt string) bool {
	c.Lock()
	defer c.Unlock()
	running := c.subs[s.key]
	if running == nil || running.digest != s.digest {
		return false
	}
	if running.done || running.request.Browse { // the client would wait in vain for the messages
		return false
	}
	c.replyLocked(reply{receipt: receipt})
	return true
}

// checkNewSubscription fails if the subscription's ID is already in use, or if the connection already has
// maxSubscriptions subscriptions. It runs before any queue is created.
func (c *conn) checkNewSubscription(s *subscription) *fault {
	c.Lock()
	defer c.Unlock()
	if _, exists := c.subs[s.key]; exists {
		return fail("Duplicated subscription identifier", "A subscription identified by '%.200s' already exists.",
			s.key)
	}
	if len(c.subs) >= maxSubscriptions {
		return fail("Too many subscriptions", "The limit is %d per connection.", maxSubscriptions)
	}
	return nil
}

// addSubscription opens the subscription, and starts it once the receipt has been sent.
func (c *conn) addSubscription(s *subscription, from dest.Source, receipt string) *fault {
	var err error
	s.request.Description.Prefetch = cmp.Or(s.maxMessages, c.server.config.Prefetch)
	s.request.Unacknowledged = s.mode == ackAuto
	if s.Subscription, err = c.dest.Subscribe(from, s.request); err != nil {
		return s.subscribeFault(err, from.Label)
	}
	if from.Temporary {
		// No other connection reads the queue, and DeliverLocked accepts every message. Save the system call that
		// checks the socket before each receive.
		s.Options.Shared = false
	}
	s.Options.DeletesOnWrite = s.mode == ackAuto
	if s.consumer, err = s.Consume(s); err != nil {
		_ = s.Close() // the first error is the one to report
		return coreFault(err, from.Label)
	}
	c.Lock()
	s.consumer.DeliverGroupsLocked(s.groupDelivery())
	s.maxMessages = cmp.Or(s.maxMessages, s.consumer.Prefetch(), c.server.config.Prefetch)
	c.Account.Add(s.frameBytes)
	c.subCount++
	s.number = c.subCount
	c.subs[s.key] = s
	c.byNumber[s.number] = s
	c.Unlock()
	s.consumer.SetPrefetch(s.maxMessages)
	c.Lock()
	defer c.Unlock()
	c.replyLocked(reply{receipt: receipt, starts: s})
	return nil
}

// groupDelivery returns how much of a FIFO group the subscription gets. Call it before the default prefetch is applied.
func (s *subscription) groupDelivery() core.GroupDelivery {
	statesPrefetch := s.maxMessages > 0 || s.maxBytes != s.conn.server.config.PrefetchSize
	switch {
	case s.mode == ackAuto:
		return core.GroupsInBatches
	case s.mode == ackClient, statesPrefetch:
		return core.GroupsPrefetched
	}
	return core.GroupsSingly
}

// parseOptions parses the headers of SUBSCRIBE.
func (s *subscription) parseOptions(f *frame.Frame) *fault {
	config := s.conn.server.config
	s.maxBytes = config.PrefetchSize
	s.ackTimeout = s.conn.server.host.Protocols.AckTimeout.Milliseconds()
	switch mode, ok := f.Lookup("ack"); {
	case !ok || mode == "auto":
	case mode == "client":
		s.mode = ackClient
	case mode == "client-individual":
		s.mode = ackIndividual
	default:
		return invalidHeader("ack", mode, "auto, client or client-individual")
	}
	if text, ok := f.Lookup("selector"); ok {
		sel, err := s.conn.ParseSelector(selector.Parse, strings.TrimSpace(text))
		if err != nil {
			return fail("Invalid selector", "%v.", err)
		}
		s.request.Selector = sel
		s.request.Description.Selector = text
	}
	for i, h := range f.Headers {
		if f.Repeats(i) {
			continue
		}
		if bad := s.parseOption(h.Name, strings.TrimSpace(h.Value)); bad != nil {
			return bad
		}
	}
	if s.args != nil && !wantsDurable(f) {
		s.args.orphanExpiry = reconnectGrace
	}
	if s.request.Browse {
		s.mode = ackAuto
	}
	if s.mode == ackAuto {
		// Ignore prefetch limits for an ack:auto subscription. Other brokers do the same.
		s.maxMessages = core.MaxInFlight
		s.maxBytes = 1 << 62
	}
	return nil
}

// parseOption parses one SUBSCRIBE header. It understands the extension headers of ActiveMQ, Artemis, Apollo and
// RabbitMQ.
func (s *subscription) parseOption(name, value string) *fault {
	switch name {
	case "prefetch-count", "activemq.prefetchSize":
		n, err := strconv.Atoi(value)
		if err != nil || n < 0 {
			return invalidHeader(name, value, "a number of messages")
		}
		if n > 0 { // 0 keeps the default
			s.maxMessages = min(n, core.MaxInFlight)
		}
	case "consumer-window-size":
		n, err := strconv.ParseInt(value, 10, 64)
		if err != nil || n < -1 {
			return invalidHeader(name, value, "a number of bytes")
		}
		switch {
		case n == 0: // a window size of 0 asks for one message at a time
			s.maxMessages = 1
		case n > 0:
			s.maxBytes = n
		}
	case "credit":
		count, bytes, both := strings.Cut(value, ",")
		n, err := strconv.Atoi(strings.TrimSpace(count))
		if err != nil || n < 1 {
			return invalidHeader(name, value, "MESSAGES or MESSAGES,BYTES with positive numbers")
		}
		s.maxMessages = min(n, core.MaxInFlight)
		if both {
			b, err := strconv.ParseInt(strings.TrimSpace(bytes), 10, 64)
			if err != nil || b < 1 {
				return invalidHeader(name, value, "MESSAGES or MESSAGES,BYTES with positive numbers")
			}
			s.maxBytes = b
		}
	case "x-consumer-timeout":
		n, err := strconv.ParseInt(value, 10, 64)
		if err != nil || n < 1 {
			return invalidHeader(name, value, "a number of milliseconds")
		}
		s.ackTimeout = n
	case "activemq.priority", "x-priority", "consumer-priority":
		n, err := strconv.Atoi(value)
		if err != nil {
			return invalidHeader(name, value, "a number")
		}
		s.request.Priority = n
	case "activemq.exclusive", "x-single-active-consumer":
		return parseBool(&s.request.Exclusive, name, value)
	case "exclusive":
		return parseBool(&s.request.Private, name, value)
	case "activemq.maximumPendingMessageLimit":
		if value != "0" && value != "-1" { // 0 and -1 keep the broker's default limit
			s.args = s.args.with("x-max-length", value)
		}
	case "browser":
		return parseBool(&s.request.Browse, name, value)
	case "browser-end":
		end := true
		bad := parseBool(&end, name, value)
		s.noEndMarker = !end
		return bad
	case "activemq.noLocal", "no-local":
		return parseBool(&s.request.NoLocal, name, value)
	case "include-seq", "from-seq":
		if isFalse(value) {
			return nil
		}
		return fail("Unsupported header", "'%s' is not supported.", name)
	}
	if isArgument(name) {
		s.args = s.args.with(name, value)
	}
	return nil
}

// parseBool parses a boolean header.
func parseBool(to *bool, name, value string) *fault {
	if !isTrue(value) && !isFalse(value) {
		return invalidHeader(name, value, "true or false")
	}
	*to = isTrue(value)
	return nil
}

// isTrue and isFalse test a boolean header value. Python clients send "True" and "False", so case is ignored, as in
// ActiveMQ and RabbitMQ.
func isTrue(value string) bool  { return strings.EqualFold(value, "true") }
func isFalse(value string) bool { return strings.EqualFold(value, "false") }

// unsubscribe handles UNSUBSCRIBE. Unacknowledged messages are redelivered after unsubscribeGrace.
func (c *conn) unsubscribe(f *frame.Frame) *fault {
	normalizeConsumerHeaders(f)
	key, ok := f.Lookup("id")
	name := subscriptionName(f)
	if !ok {
		text, exists := f.Lookup("destination")
		if name == "" && (c.version != frame.V10 || !exists) {
			return missingHeader(frame.Unsubscribe, "id")
		}
		key = "/" + text
	}
	c.Lock()
	s := c.subs[key]
	if name != "" {
		s = c.durableLocked(c.dest.DurableQueue(name))
	}
	if s == nil {
		c.Unlock()
		if name != "" {
			return c.deleteDurable(f, name)
		}
		return fail("Subscription not found", "There is no subscription identified by '%.200s'.", key)
	}
	// The activemq.subscriptionName header asks to delete the subscription, which is refused while the subscription is
	// active. The exception is a frame that also has RabbitMQ's durable:true header.
	if f.Get("activemq.subscriptionName") != "" && !isTrue(f.Get("durable")) {
		c.Unlock()
		return fail("Durable consumer is in use",
			"To delete '%.200s', first send UNSUBSCRIBE without 'activemq.subscriptionName'.", name)
	}
	s.stopLocked()
	s.awaitAutoAcksLocked()
	holdsMessages := s.mode != ackAuto && s.unacked.len() > 0
	c.Unlock()
	err := s.Detach(holdsMessages)
	// Delete a durable subscription only if the frame asks for that, by naming it or with RabbitMQ's durable headers.
	if err == nil && (name != "" || wantsDurable(f)) {
		err = s.Delete()
	}
	if err != nil {
		return coreFault(err, "")
	}
	c.sendReceipt(f)
	return nil
}

// awaitAutoAcksLocked waits until the ack:auto messages in the write buffer have been written and deleted. If the queue
// ends with the subscription, it would otherwise count them as discarded. The lock is released during the wait.
func (s *subscription) awaitAutoAcksLocked() {
	if s.mode != ackAuto {
		return
	}
	c := s.conn
	c.WaitAtMostLocked(maxAutoAckWait, func() bool { return s.unacked.len() == 0 && !c.autoAcking.Load() })
}

// stopLocked ends delivery. Call s.Detach afterward, without the lock. Messages already delivered can still be
// acknowledged for a short time; see unsubscribeGrace.
func (s *subscription) stopLocked() {
	delete(s.conn.subs, s.key)
	s.unsubscribed = true
	s.graceStart = s.conn.server.broker.Now()
	s.consumer.StopLocked()
}
