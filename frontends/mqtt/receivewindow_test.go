package mqtt

import (
	"testing"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/frontends/mqtt/wire"
)

func TestReceiveWindowOrdersRepliesAndEnforcesLimit(t *testing.T) {
	w := receiveWindow{limit: 2}
	first, _, _ := w.begin(1, 1)
	second, _, _ := w.begin(1, 2)
	w.complete(second, packets.ErrNotAuthorized, nil)
	equal(t, "output before the first completes", len(w.appendReady(nil, wire.V5)), 0)
	if _, _, err := w.begin(1, 3); err == nil {
		t.Error("begin accepted a publish that exceeds Receive Maximum, want an error")
	}
	w.complete(first, packets.CodeSuccess, nil)
	equal(t, "output", w.appendReady(nil, wire.V5), []byte{0x40, 2, 0, 1, 0x40, 3, 0, 2, 0x87})
	_, _, err := w.begin(1, 3)
	must(t, err)
}

func TestReceiveWindowHoldsQoS2IDUntilReleasedOrRefused(t *testing.T) {
	w := receiveWindow{limit: 1}
	publish := func(result packets.Code) bool {
		ticket, duplicate, err := w.begin(2, 7)
		must(t, err)
		if !duplicate {
			w.complete(ticket, result, nil)
		}
		w.appendReady(nil, wire.V5)
		return duplicate
	}
	publish(packets.ErrQuotaExceeded)
	equal(t, "duplicate after a refusal", publish(packets.CodeSuccess), false)
	equal(t, "duplicate before PUBREL", publish(packets.CodeSuccess), true)
	ticket, held := w.release(7)
	equal(t, "held", held, true)
	w.complete(ticket, packets.CodeSuccess, nil)
	equal(t, "PUBCOMP", w.appendReady(nil, wire.V5), []byte{0x70, 2, 0, 7})
	equal(t, "duplicate after PUBCOMP", publish(packets.CodeSuccess), false)
}
