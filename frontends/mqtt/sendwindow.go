package mqtt

import (
	"maps"
	"slices"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt/wire"
)

// The packet IDs of outgoing messages are split into two ranges:
//   - Messages from the session's own queue use 1 to maxDerivedID. See packetID for how the ID is derived.
//   - Messages from $share and $queue subscriptions use firstSharedID and above.
const (
	maxDerivedID  = 32767
	firstSharedID = 32768
)

// maxStoredUnconfirmed limits the length of state.Session.Sent, the stored list of QoS 2 messages that await PUBREC.
// Only a client with a very large Receive Maximum can reach the limit.
const maxStoredUnconfirmed = 8192

// bridgeWindow is the maximum number of unacknowledged messages sent to an MQTT 3 bridge that subscribes with QoS 2.
//
// By default, a Mosquitto bridge handles only 20 unfinished QoS 2 messages. It acknowledges any further ones but
// discards them. MQTT 3 has no Receive Maximum, so the bridge cannot tell the broker about this limit.
const bridgeWindow = 20

// packetID computes a message's packet ID from its sequence number. Sequence numbers are stored, so a message that is
// resent after a crash gets the same packet ID as before.
//
// A number far below the clock comes from storage format 5, whose high bits count the broker's starts. It keeps the ID
// that it had in that format, or the client would take a resent QoS 2 message for a new one.
func packetID(s core.Seq) uint16 {
	const format5Below, counterBits, idsPerStart = 1 << 56, 40, 20250
	if s < format5Below {
		s = s&(1<<counterBits-1) + idsPerStart*(s>>counterBits)
	}
	return uint16(1 + s%maxDerivedID)
}

type deliveryState uint8

const (
	stateSent      deliveryState = iota // awaiting PUBACK or PUBREC
	stateReceived                       // PUBREC arrived and is being stored; PUBREL is sent afterward
	stateReleased                       // PUBREL sent; awaiting PUBCOMP
	stateCompleted                      // PUBCOMP arrived and is being stored; the packet ID is freed afterward
)

// inFlight is an unfinished QoS 1 or 2 delivery.
type inFlight struct {
	source     *source // where the message came from; nil if the delivery began on an earlier connection
	receipt    core.Receipt
	sentAt     int64 // Unix milliseconds
	qos        byte
	state      deliveryState
	persistent bool // each step of the QoS 2 flow must be stored on disk
}

// ackAction tells the connection what to do after it receives an acknowledgement.
type ackAction uint8

const (
	ackNone      ackAction = iota
	ackDone                // the delivery is complete: wake the consumers to send more
	ackSettle              // delete or reject the message in its queue, and wake the consumers
	ackCommit              // store the delivery's new QoS 2 state, then call sendWindow.committed
	ackResend              // send PUBREL again
	ackUnknownID           // the packet ID is unknown: send PUBREL with the reason Packet Identifier Not Found
)

// sendWindow is the state machine for QoS 1 and 2 deliveries to a client. It assigns packet IDs and enforces
// the client's Receive Maximum. The connection's lock guards it.
type sendWindow struct {
	limit          int
	fixed          bool   // the client or the operator has chosen the limit, so it applies in full
	statedByClient bool   // the client has sent a Receive Maximum
	blockedID      uint16 // packet ID that must be freed before the next message can be sent; 0 if none
	nextShared     uint16
	adaptive       adaptiveWindow // lowers any other limit
	prefetch       int            // the largest prefetch setting of the client's queues, which overrides a smaller adaptive window
	deliveries     map[uint16]inFlight
	inherited      map[core.Seq]bool // QoS 2 messages that an earlier connection sent without getting PUBREC
	// reserved counts the messages that source.moveToSession took from $share groups for this client and that have not
	// been sent yet. Although unsent, these messages already count toward the client's Receive Maximum.
	reserved int
}

func newSendWindow(limit int, unconfirmed []uint64) sendWindow {
	w := sendWindow{limit: limit}
	if len(unconfirmed) > 0 { // a sendWindow allocates its maps only when needed, to keep idle connections small
		w.inherited = make(map[core.Seq]bool, len(unconfirmed))
	}
	for _, seq := range unconfirmed {
		w.inherited[core.Seq(seq)] = true
	}
	return w
}

// countByQueue returns the number of unfinished deliveries from each queue.
func (w *sendWindow) countByQueue() map[string]int {
	counts := map[string]int{}
	for _, d := range w.deliveries {
		if d.source != nil {
			counts[d.source.queue]++
		}
	}
	return counts
}

// size returns how many messages may be in flight now.
func (w *sendWindow) size() int {
	if w.fixed {
		return w.limit
	}
	return min(w.limit, max(w.adaptive.size(), w.prefetch))
}

// credit returns how many more messages may be sent now. Pass true to ask about a shared subscription's queue, or false
// for the session's own queue.
func (w *sendWindow) credit(shared bool) int {
	if shared {
		return max(0, w.size()-len(w.deliveries)-w.reserved)
	}
	if w.blockedID != 0 && w.inUse(w.blockedID) {
		return 0
	}
	return max(0, w.size()-len(w.deliveries))
}

func (w *sendWindow) len() int                      { return len(w.deliveries) }
func (w *sendWindow) shrink(limit int)              { w.limit = min(w.limit, limit) }
func (w *sendWindow) allow(prefetch int)            { w.prefetch = max(w.prefetch, prefetch) }
func (w *sendWindow) reserve()                      { w.reserved++ }
func (w *sendWindow) unreserve(n int)               { w.reserved = max(0, w.reserved-n) }
func (w *sendWindow) isInherited(seq core.Seq) bool { return w.inherited[seq] }

// dequeued records that a message from the session's queue was sent or discarded.
//
// Pass moved=true if the message came from a $share group. While such a message waits in the session's queue, a slot of
// the client's Receive Maximum is reserved for it. dequeued frees the slot.
func (w *sendWindow) dequeued(seq core.Seq, moved bool) {
	delete(w.inherited, seq)
	if moved {
		w.unreserve(1)
	}
}

func (w *sendWindow) inUse(id uint16) bool {
	_, ok := w.deliveries[id]
	return ok
}

// assignID returns the packet ID for a message. It returns 0 if the message cannot be sent yet, because the window is
// full or the ID is still in use.
func (w *sendWindow) assignID(seq core.Seq, shared bool) uint16 {
	if len(w.deliveries) >= w.size() {
		return 0
	}
	if !shared {
		id := packetID(seq)
		if w.inUse(id) {
			w.blockedID = id
			return 0
		}
		w.blockedID = 0
		return id
	}
	// Search the range for shared subscriptions for a free ID. The loop always ends, because the range has more IDs
	// than there can be messages in flight.
	for {
		id := firstSharedID + w.nextShared
		w.nextShared = (w.nextShared + 1) % firstSharedID
		if !w.inUse(id) {
			return id
		}
	}
}

func (w *sendWindow) add(id uint16, d inFlight) {
	if w.deliveries == nil {
		w.deliveries = make(map[uint16]inFlight)
	}
	w.deliveries[id] = d
	w.adaptive.lastSent = d.sentAt
	if d.source != nil {
		d.source.unacked++
	}
}

func (w *sendWindow) remove(id uint16) {
	if s := w.deliveries[id].source; s != nil {
		s.unacked--
	}
	delete(w.deliveries, id)
}

// acknowledge applies a PUBACK, PUBREC or PUBCOMP that arrived at now, in Unix milliseconds. It returns the delivery that
// the packet refers to.
func (w *sendWindow) acknowledge(t byte, a wire.Ack, now int64) (inFlight, ackAction, error) {
	d, ok := w.deliveries[a.ID]
	if ok && d.state == stateSent {
		w.adaptive.acknowledged(d.sentAt, now, len(w.deliveries))
	}
	switch {
	case !ok && t == packets.Pubrec && !wire.Failed(a.Reason):
		return d, ackUnknownID, nil
	case !ok, t == packets.Pubrec && d.state == stateReceived, t == packets.Pubcomp && d.state == stateCompleted:
		return d, ackNone, nil
	case t == packets.Puback && d.qos == 2:
		return d, ackNone, wire.Errorf(packets.ErrProtocolViolation, "PUBACK for a QoS 2 message")
	case t == packets.Pubrec && d.qos != 2:
		return d, ackNone, wire.Errorf(packets.ErrProtocolViolation, "PUBREC for a QoS 1 message")
	case t == packets.Pubcomp && d.state != stateReleased:
		return d, ackNone, wire.Errorf(packets.ErrProtocolViolation, "PUBCOMP before PUBREL")
	case t == packets.Pubrec && d.state != stateSent:
		return d, ackResend, nil
	case t == packets.Puback, t == packets.Pubrec && wire.Failed(a.Reason):
		w.remove(a.ID)
		return d, ackSettle, nil
	case t == packets.Pubrec:
		d.state = stateReceived
	case d.persistent:
		// Do not reuse the packet ID until its stored record is deleted. After a crash, that record makes the broker
		// resend PUBREL. If a new message had the same ID, the client would apply the PUBREL to the wrong message.
		d.state = stateCompleted
	default:
		w.remove(a.ID)
		return d, ackDone, nil
	}
	w.deliveries[a.ID] = d
	return d, ackCommit, nil
}

// committed advances a QoS 2 delivery once the client's acknowledgement has been stored. After PUBREC, the delivery
// waits for PUBCOMP. After PUBCOMP, it is finished and its packet ID is free.
func (w *sendWindow) committed(id uint16) {
	if d := w.deliveries[id]; d.state == stateReceived {
		d.state = stateReleased
		w.deliveries[id] = d
	} else {
		w.remove(id)
	}
}

// unconfirmed returns the sequence numbers, in ascending order, of a persistent session's unconfirmed QoS 2 messages. A
// message is unconfirmed from the time it is sent until the client's PUBREC has been stored. Messages that were sent on
// an earlier connection are included.
func (w *sendWindow) unconfirmed() (seqs []uint64) {
	for seq := range w.inherited {
		seqs = append(seqs, uint64(seq))
	}
	for _, d := range w.deliveries {
		if d.qos == 2 && d.state <= stateReceived && d.persistent {
			seqs = append(seqs, uint64(d.receipt.Ref.Seq))
		}
	}
	slices.Sort(seqs)
	return seqs[:min(len(seqs), maxStoredUnconfirmed)]
}

// sentQoS2 returns the QoS 2 deliveries that await PUBREC.
func (w *sendWindow) sentQoS2() []inFlight {
	all := slices.Collect(maps.Values(w.deliveries))
	return slices.DeleteFunc(all, func(d inFlight) bool { return d.qos != 2 || d.state != stateSent })
}
