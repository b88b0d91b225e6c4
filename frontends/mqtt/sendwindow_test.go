package mqtt

import (
	"testing"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt/wire"
)

func TestPacketIDs(t *testing.T) {
	for seq, want := range map[core.Seq]uint16{0: 1, 1: 2, maxDerivedID - 1: maxDerivedID, maxDerivedID: 1} {
		if got := packetID(seq); got != want || got != packetID(seq+maxDerivedID) {
			t.Errorf("packetID(%d) = %d, and packetID(seq+maxDerivedID) = %d; want %d for both", seq, got, packetID(seq+maxDerivedID), want)
		}
	}
}

func TestSendWindowWaitsForPacketIDInUse(t *testing.T) {
	w := newSendWindow(100, nil)
	w.fixed = true
	id := w.assignID(5, false)
	w.add(id, inFlight{qos: 1})
	equal(t, "colliding ID", w.assignID(5+maxDerivedID, false), 0)
	equal(t, "credit while blocked", w.credit(false), 0)
	w.reserve()
	equal(t, "shared credit", w.credit(true), 98)
	_, action, err := w.acknowledge(packets.Puback, wire.Ack{ID: id}, 0)
	must(t, err)
	equal(t, "action", action, ackSettle)
	equal(t, "credit after PUBACK", w.credit(false), 100)
	equal(t, "ID after PUBACK", w.assignID(5+maxDerivedID, false), id)
}

func TestSharedIDsWrapAndSkipThoseInUse(t *testing.T) {
	w := newSendWindow(10, nil)
	w.add(firstSharedID+5, inFlight{qos: 1})
	for range 3 * maxDerivedID {
		if id := w.assignID(0, true); id < firstSharedID || id == firstSharedID+5 {
			t.Fatalf("got packet ID %d, want an unused ID from the range for shared subscriptions", id)
		}
	}
}

func TestSendWindowPersistentQoS2Flow(t *testing.T) {
	w := newSendWindow(1, []uint64{9})
	d := inFlight{qos: 2, persistent: true}
	d.receipt.Ref.Seq = 3
	w.add(1, d)
	for _, packet := range []byte{packets.Puback, packets.Pubcomp} {
		if _, _, err := w.acknowledge(packet, wire.Ack{ID: 1}, 0); err == nil {
			t.Errorf("a QoS 2 delivery that awaits PUBREC accepted packet type %d, want an error", packet)
		}
	}
	ack := func(packet byte) ackAction {
		_, action, err := w.acknowledge(packet, wire.Ack{ID: 1}, 0)
		must(t, err)
		return action
	}
	equal(t, "PUBREC", ack(packets.Pubrec), ackCommit)
	equal(t, "PUBREC during the commit", ack(packets.Pubrec), ackNone)
	equal(t, "unconfirmed during the commit", w.unconfirmed(), []uint64{3, 9})
	w.committed(1)
	equal(t, "unconfirmed after the commit", w.unconfirmed(), []uint64{9})
	equal(t, "PUBREC after the commit", ack(packets.Pubrec), ackResend)
	equal(t, "PUBCOMP", ack(packets.Pubcomp), ackCommit)
	equal(t, "credit during the commit", w.credit(false), 0)
	w.committed(1)
	equal(t, "credit after the commit", w.credit(false), 1)
	equal(t, "PUBREC after completion", ack(packets.Pubrec), ackUnknownID)
}
