package mqtt

import (
	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/frontends/push"
)

// reply is a pending response to a client's packet.
type reply struct {
	kind   byte
	id     uint16
	reason byte
	// freesSlot is true if this reply ends a PUBLISH that counts toward the server's Receive Maximum. The PUBLISH stops
	// counting when the reply is sent.
	freesSlot bool
	// endsPostponement is true for an entry that sends nothing; see postponeDelivery.
	endsPostponement bool
	withdrawn        bool   // nothing is sent; see receiveWindow.withdraw
	raw              []byte // if not nil, these bytes are sent instead of a packet built from the fields above
}

// receiveWindow is the state machine for a client's QoS 1 and 2 publishes. It keeps responses in request
// order, detects QoS 2 duplicates and enforces the server's Receive Maximum. The connection's lock guards it.
type receiveWindow struct {
	limit int // 0 means unlimited
	used  int
	// held contains the packet IDs of the client's QoS 2 publishes that await PUBREL. An ID maps to true if it counts
	// toward Receive Maximum. It maps to false if it was restored from an earlier connection and therefore does not
	// count.
	held        map[uint16]bool
	replies     push.Replies[reply]
	postponed   int // deliveries that must wait for replies, although the send window has room for them
	postponable int // recent publishes that have not postponed a delivery yet

	account  *budget.Account
	mostHeld int // the largest size of held; a map never shrinks, so the account pays for this size
}

// heldBytes estimates the memory of an entry in receiveWindow.held.
const heldBytes = 16

func (w *receiveWindow) pending() int { return w.replies.Len() }

// add queues a completed response, which is sent after all earlier responses.
func (w *receiveWindow) add(r reply) { w.replies.Complete(w.replies.Reserve(r)) }

// postponeDelivery is called when the client has acknowledged a message. It makes the next message follow the responses to
// the client's earlier packets, as on Mosquitto. A worker's PUBACK waits for an fsync. If the next job overtook it, a client that
// limits its publishes in flight would fall further and further behind with its results.
//
// Other clients must not be limited to one send window per fsync. A publish therefore postpones at most one delivery.
// Nothing is postponed if the client has more publishes in flight than window, the size of the send window, because such a
// client can keep up.
func (w *receiveWindow) postponeDelivery(window int) {
	w.postponable = min(w.postponable, w.pending()-w.postponed)
	if w.postponable > 0 && w.used <= max(window, initialWindow) {
		w.postponable--
		w.postponed++
		w.add(reply{endsPostponement: true})
	}
}

// begin reserves a position in the reply queue for the response to a PUBLISH. When the result is known, pass the
// returned position (the ticket) to w.complete.
//
// If the PUBLISH is a QoS 2 duplicate, begin queues the PUBREC itself. The caller must then neither publish the message
// nor call w.complete.
func (w *receiveWindow) begin(qos byte, id uint16) (ticket uint64, duplicate bool, err error) {
	if qos == 2 && w.holds(id) {
		w.add(reply{kind: packets.Pubrec, id: id})
		return 0, true, nil
	}
	if w.limit > 0 && w.used >= w.limit {
		return 0, false, wire.Errorf(packets.ErrReceiveMaximum, "more than %d unacknowledged messages", w.limit)
	}
	w.used++
	w.postponable = min(w.postponable+1, w.used)
	if qos == 2 {
		w.hold(id, true)
	}
	return w.replies.Reserve(reply{kind: responseType(qos), id: id, freesSlot: qos == 1}), false, nil
}

func responseType(qos byte) byte {
	if qos == 2 {
		return packets.Pubrec
	}
	return packets.Puback
}

// holds reports whether a QoS 2 packet ID is in use.
func (w *receiveWindow) holds(id uint16) bool {
	_, held := w.held[id]
	return held
}

// hold marks a QoS 2 packet ID as in use. Pass counted=false for an ID restored from an earlier connection, which does
// not count toward Receive Maximum.
func (w *receiveWindow) hold(id uint16, counted bool) {
	if w.held == nil {
		w.held = make(map[uint16]bool)
	}
	w.held[id] = counted
	if len(w.held) > w.mostHeld {
		w.mostHeld++
		w.account.Add(heldBytes)
	}
}

// release handles a PUBREL. It frees the packet ID and reserves a position in the reply queue for the PUBCOMP. It
// returns that position and whether the ID was in use.
func (w *receiveWindow) release(id uint16) (ticket uint64, held bool) {
	counted, held := w.held[id]
	delete(w.held, id)
	return w.replies.Reserve(reply{kind: packets.Pubcomp, id: id, freesSlot: counted}), held
}

// complete fills in a reserved response. The ticket is the response's position in the reply queue. If raw is not nil,
// those bytes are sent as the response packet.
func (w *receiveWindow) complete(ticket uint64, reason packets.Code, raw []byte) {
	r := w.replies.Complete(ticket)
	r.reason = reason.Code
	r.raw = raw
	if r.kind == packets.Pubrec && wire.Failed(r.reason) { // a PUBREC that reports a failure ends the QoS 2 handshake
		r.freesSlot = true
		delete(w.held, r.id)
	}
}

// withdraw undoes begin for a publish that had no effect, and gets no response.
func (w *receiveWindow) withdraw(ticket uint64) {
	r := w.replies.Complete(ticket)
	r.withdrawn = true
	r.freesSlot = true
	if r.kind == packets.Pubrec {
		delete(w.held, r.id)
	}
}

// appendReady encodes and removes the responses that can be sent now.
func (w *receiveWindow) appendReady(b []byte, v wire.Version) []byte {
	for r, ok := w.replies.Pop(); ok; r, ok = w.replies.Pop() {
		if r.freesSlot {
			w.used--
		}
		switch {
		case r.endsPostponement:
			w.postponed--
		case r.withdrawn:
		case r.raw != nil:
			b = append(b, r.raw...)
		default:
			b = wire.AppendAck(b, v, r.kind, r.id, r.reason)
		}
	}
	return b
}
