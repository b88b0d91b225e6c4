package openwire

import (
	"testing"

	"github.com/leasemq/broker/core"
)

func TestMessageLeasedAfterAPullEndedIsRefused(t *testing.T) {
	k := &consumer{pull: new(pull)}
	if n, _ := k.CreditLocked(); n != 1 {
		t.Fatalf("a pull gives credit for %d messages, want 1", n)
	}
	k.endPullLocked()
	if taken := k.DeliverLocked(make([]core.Delivery, 1)); taken != 0 {
		t.Errorf("the consumer took %d messages, want 0", taken)
	}
}
