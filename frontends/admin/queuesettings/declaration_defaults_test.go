package queuesettings

import (
	"testing"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/settings"
)

// As an explicit setting, the retention would override a policy, and undo a client's change at every start.
func TestImportedQueueHasTheRetentionOfSQSAsADefault(t *testing.T) {
	d, err := Declare(configs.Queue{Name: "q", SQSDefaults: true}, nil)
	if origin := Origins(d.Config)["retention"]; err != nil || d.Config.Retention != settings.DefaultRetention || origin != "default" {
		t.Errorf("got the retention %v from %q (error %v), want a default of four days", d.Config.Retention, origin, err)
	}
}
