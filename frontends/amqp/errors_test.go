package amqp

import (
	"testing"

	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/internal/errtest"
)

func TestEveryCoreErrorIsMapped(t *testing.T) {
	for _, err := range append(errtest.Refusals(), errtest.Settlements()...) {
		if got := conditionOf(err); got == "" || got == wire.InternalError {
			t.Errorf("%q is reported as an internal error", err)
		}
	}
}
