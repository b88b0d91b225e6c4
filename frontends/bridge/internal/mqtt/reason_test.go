package mqtt

import (
	"errors"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

func TestQuotaExceededIsPoisonOnlyIfNoRetryCanSucceed(t *testing.T) {
	for cause, want := range map[error]error{
		core.ErrTooLarge:        driver.ErrPoison,
		core.ErrInvalidArgument: driver.ErrPoison,
		core.ErrQuota:           driver.ErrDestination,
	} {
		ack := &packets.Puback{ReasonCode: packets.PubackQuotaExceeded, Properties: &packets.Properties{ReasonString: "cannot publish: " + cause.Error()}}
		if err := result(&packets.ControlPacket{Content: ack}); !errors.Is(err, want) {
			t.Errorf("%v: got %v, want %v", cause, err, want)
		}
	}
}
