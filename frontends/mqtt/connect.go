package mqtt

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/plugins"
)

// maxPacketOverhead is the room that a packet has beyond the largest body, for properties, the topic and framing.
const maxPacketOverhead = core.MaxAttributeBytes + 128<<10

// maxAliases is the number of topic aliases that each side of a connection may define.
const maxAliases = 64

// maxWillUserProperties is the number of user properties that a will may have. Each one is stored as a message
// attribute. The limit leaves room for 16 attributes that the broker may add.
const maxWillUserProperties = core.MaxAttributes - 16

// connect handles the client's first packet, which must be a CONNECT.
func (c *conn) connect(pk *wire.Packet) error {
	// The session keeps copies of the client ID and the will from this packet. Charge that memory to the connection.
	c.Account.Add(2 * pk.Size)
	in, err := wire.ParseConnect(pk)
	c.version = min(in.Version, wire.V5)
	c.bridge = in.Bridge
	c.encoder = newEncoder(in)
	if err != nil {
		var fault *wire.Error
		if errors.As(err, &fault) && c.version < wire.V5 && fault.Reason != packets.ErrUnsupportedProtocolVersion {
			return err // MQTT 3 has no return code for a malformed CONNECT
		}
		return c.refuse(err)
	}
	config := c.server.config
	maxPacket := c.server.sessions.client.MaxBodyBytes() + maxPacketOverhead
	ack := wire.Connack{Properties: packets.Properties{
		ReceiveMaximum:    uint16(config.receiveMaximum()),
		MaximumPacketSize: uint32(maxPacket),
		TopicAliasMaximum: maxAliases,
	}}
	interval := time.Duration(in.KeepAlive) * time.Second
	if limit := config.MaxKeepAlive; limit > 0 && (interval == 0 || interval > limit) && c.version == wire.V5 {
		// The server overrides the client's keep-alive with a value in whole seconds. Use at least 1, because 0 would
		// turn the keep-alive off.
		interval = max(limit, time.Second)
		ack.ServerKeepAliveFlag = true
		ack.ServerKeepAlive = uint16(interval / time.Second)
	}
	ack.SessionExpiryInterval = config.capExpiry(in.SessionExpiry)
	ack.SessionExpiryIntervalFlag = ack.SessionExpiryInterval != in.SessionExpiry
	if err := c.login(in, &ack); err != nil {
		return c.refuse(err)
	}
	c.recognizeBridge(in, &ack)
	c.keepAlive = keepAlive{timeout: interval * 3 / 2} // allow 1.5 times the interval (MQTT-3.1.2-22)
	clientMaximum := int(cmp.Or(in.ReceiveMax, math.MaxUint16))
	c.outbound = newSendWindow(min(clientMaximum, config.receiveMaximum()), c.session.record.Sent)
	c.outbound.statedByClient = in.ReceiveMax != 0
	c.outbound.fixed = in.ReceiveMax != 0 || config.ReceiveMaximum != nil
	if c.version == wire.V5 {
		c.inbound.limit = config.receiveMaximum()
	}
	c.inbound.account = c.Account
	c.replayer = replayer{
		session: c.session,
		subs:    &c.subs,
		order:   &c.order,
		account: c.Account,
		system:  c.server.systemValues,
	}
	c.reader.Connected(c.version, maxPacket)
	c.server.connects.Add(1)
	c.Lock()
	c.loggedIn = true
	c.WriteLocked(ack.Append(c.BufferLocked(), c.version))
	c.Unlock()
	c.Announce()
	if !ack.Present {
		return nil
	}
	if err := c.resumeQoS2(); err != nil {
		return err
	}
	return c.resumeSubscriptions()
}

// login authenticates the client, claims its client ID and opens its session.
func (c *conn) login(in *wire.Connect, ack *wire.Connack) error {
	if in.EnhancedAuth {
		return wire.Errorf(packets.ErrBadAuthenticationMethod, "enhanced authentication is not supported")
	}
	principal, err := c.Login(in.User, in.Password, in.ClientID)
	// If the credentials could not be checked in time, report a temporary error so that the client tries again. A
	// client that is told its password is wrong might give up.
	if errors.Is(err, plugins.ErrBusy) {
		return wire.Errorf(packets.ErrServerBusy, "too many logins are waiting")
	} else if errmatch.Any(err, plugins.ErrUnavailable, context.Canceled, context.DeadlineExceeded) {
		return wire.Errorf(packets.ErrServerUnavailable, "authentication is temporarily unavailable")
	} else if err != nil {
		return wire.Errorf(packets.ErrBadUsernameOrPassword, "invalid user name or password")
	}
	if in.Will != nil && c.LoginAbandoned() {
		return wire.Errorf(packets.ErrServerUnavailable, "the client disconnected during authentication")
	}
	if err := checkWill(in.Will, c.server.sessions.client.MaxBodyBytes()); err != nil {
		return err
	}
	if in.ClientID == "" {
		persistentV311 := c.version == wire.V311 && !in.Clean
		if c.version == wire.V31 || persistentV311 {
			return wire.Errorf(packets.ErrClientIdentifierNotValid, "a client identifier is required")
		}
		ack.AssignedClientID = "auto-" + core.NewMessageID().String()
	}
	id := cmp.Or(in.ClientID, ack.AssignedClientID)
	principal.ClientID = id
	client := c.server.broker.Client(principal)
	store := c.server.sessions
	c.session = store.newSession(client, id)
	c.decoder = newPublishDecoder(principal.Name, id, c.version)
	dropUnauthorized(client, in, ack)
	if c.encoder.maxPacket > 0 && !c.encoder.fits(ack.Append(nil, c.version)) {
		return wire.Errorf(packets.ErrPacketTooLarge, "CONNACK exceeds the client's maximum packet size")
	}
	if c.claim, err = store.registry.claim(c.session.key, c); err != nil {
		return err
	}
	// BeginSession registers the connection and may refuse it. Call it before opening the stored session, so that a
	// refused client leaves that session unchanged.
	if err = c.BeginSession(client); err == nil {
		ack.Present, err = c.session.open(in)
	}
	if err != nil {
		store.registry.release(c.claim)
		c.claim = nil
		// The login had the client ID locked. If the session's will timer or expiry timer fired in the meantime, it did
		// nothing, because timers skip locked sessions. Schedule a new check, so that the will and the expiry are not
		// missed.
		store.recheck(c.session.key, 0)
	}
	return err
}

// dropUnauthorized removes from a CONNECT what the client may not store: a will that it may not publish, and a
// persistent session if it has no permissions at all.
func dropUnauthorized(client *core.Client, in *wire.Connect, ack *wire.Connack) {
	if w := in.Will; w != nil && client.Authorize(core.OnTopic(access.Write, w.Topic)) != nil {
		client.Discards().Add(discard.Refused, w.Topic, 1)
		in.Will = nil
	}
	if client.Check(core.OnQueue(access.See, access.AnyResource)) != nil {
		ack.SessionExpiryInterval = 0
		ack.SessionExpiryIntervalFlag = in.SessionExpiry > 0
		in.SessionExpiry = 0
		in.Clean = true
	}
}

// superseded reports whether a login must be refused because a newer login already has the same client ID. The claimant
// is the connection that wants the ID, and the holder is the connection that has it. The check is needed because a
// device can connect twice in quick succession, and its older login can finish last.
func superseded(claimant, holder evictable) bool {
	c, _ := claimant.(*conn)
	h, _ := holder.(*conn)
	return c != nil && h != nil && c.LoginSupersededBy(h.Conn)
}

// refuse sends a negative CONNACK and stops the connection.
func (c *conn) refuse(err error) error {
	if c.Draining() || errmatch.Any(err, core.ErrDraining, core.ErrStopped, core.ErrNotPrimary) {
		return err // clients give up after a negative CONNACK
	}
	c.ReportError(err)
	var fault *wire.Error
	if !errors.As(err, &fault) {
		if !errors.Is(err, core.ErrQuota) {
			c.server.push.LogError("opening session failed", err)
		}
		fault = coreError("open the session", err)
	}
	c.Lock()
	defer c.Unlock()
	// Record the reason so that it is logged. Skip a wrong user name or password, which c.Login has already logged.
	if fault.Reason != packets.ErrBadUsernameOrPassword {
		c.failure = fault
	}
	for _, text := range []string{fault.Text, ""} {
		ack := wire.Connack{Reason: fault.Reason, Properties: packets.Properties{ReasonString: text}}
		if b := ack.Append(nil, c.version); c.encoder.fits(b) {
			c.WriteStatelessLocked(append(c.BufferLocked(), b...))
			break
		}
	}
	c.StopLocked()
	return fault
}

// checkWill rejects a will that could never be published.
func checkWill(w *wire.Will, maxBodyBytes int) error {
	switch {
	case w == nil:
	case reservedTopic(w.Topic):
		return wire.Errorf(packets.ErrTopicNameInvalid, "will topic is reserved")
	case match.CheckTopic(w.Topic) != nil:
		return wire.Errorf(packets.ErrTopicNameInvalid, "will topic has too many levels")
	case len(w.Payload) > maxBodyBytes:
		return wire.Errorf(packets.ErrPacketTooLarge, "will exceeds the limit of %d bytes (max_message_size)",
			maxBodyBytes)
	case len(w.Users) > maxWillUserProperties, len(w.ContentType) > core.MaxGroupBytes:
		return wire.Errorf(packets.ErrQuotaExceeded, "will has too many user properties or too long a content type")
	}
	return nil
}

// resumeQoS2 restores the unfinished QoS 2 flows and resends PUBREL packets in their original order.
func (c *conn) resumeQoS2() error {
	received, inErr := c.session.packetIDs(c.Context(), state.In(c.session.key))
	released, outErr := c.session.packetIDs(c.Context(), state.Out(c.session.key))
	if err := cmp.Or(inErr, outErr); err != nil {
		return err
	}
	c.Lock()
	defer c.Unlock()
	for _, id := range received {
		c.inbound.hold(id, false)
	}
	for _, id := range released {
		c.outbound.add(id, inFlight{state: stateReleased, qos: 2, persistent: true})
		c.writePubrelLocked(id, packets.CodeSuccess)
	}
	return nil
}

// resumeSubscriptions restores the stored subscriptions, then starts delivering QoS 1 and 2 messages. The order
// matters: the QoS at which a message is sent depends on all the subscriptions that match it.
func (c *conn) resumeSubscriptions() error {
	ctx := c.Context()
	subs, hasQueue, err := c.session.subscriptions(ctx)
	var unfinished []state.Replay
	if hasQueue {
		unfinished, err = c.replayer.loadUnfinished(ctx)
		bindErr := c.preferStoredQueue()
		err = cmp.Or(err, bindErr)
	}
	if len(unfinished) > 0 {
		c.order.beginCopying(0, c.replayer.limits(ctx, state.Queue(c.session.key)).room())
		c.order.expectCopies(sourceReliable, unknownCopies)
		defer c.order.endCopying()
	}
	for i := 0; i < len(subs) && err == nil; i++ {
		sub := &subs[i]
		if _, shared := parseShared(sub.Filter); authorizeFilter(c.Client, sub.Filter) != nil {
			err = c.session.revoke(ctx, sub.Filter)
		} else if shared {
			err = c.joinShared(c.Client, sub)
			if err == nil && sub.QoS == 2 && !hasQueue {
				hasQueue = true
				err = c.preferStoredQueue()
			}
			// A stored subscription may no longer be usable: its queue was deleted or has a reserved name, or
			// mqtt.deny_subscribe now forbids its filter. Skip that subscription and resume the others.
			err = ignore(err, core.ErrNoQueue, core.ErrInvalidTopic, errDenied)
		} else {
			c.subs.put(*sub)
			err = c.bindQoS0(sub)
		}
	}
	if err == nil {
		c.recountSubscriptions()
		c.Announce()
	}
	if err != nil || !hasQueue {
		return err
	}
	if c.session.noteQueue() { // a crash can come between the commits of the queue and the record
		if err := c.session.save(); err != nil {
			return err
		}
	}
	if err := c.Client.ResumeBindings(ctx, state.Queue(c.session.key)); err != nil {
		return err
	}
	c.consume(&source{queue: state.Queue(c.session.key), kind: sourceReliable})
	return c.replayer.resume(ctx, unfinished, c.reliableQueue, c.qos0Queue)
}

// versionName returns the MQTT version that a protocol level stands for.
func versionName(level wire.Version) string {
	switch level {
	case wire.V31:
		return "3.1"
	case wire.V311:
		return "3.1.1"
	}
	return "5.0"
}
