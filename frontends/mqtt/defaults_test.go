package mqtt

import (
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func TestStoredGroupKeepsOnlyAnExplicitRetention(t *testing.T) {
	for _, explicit := range [][]string{nil, {"retention"}} {
		q := core.Queue{Name: "share/g/t", Config: settings.DefaultQueueConfig(settings.KindStandard)}
		q.Config.SaveDefaults()
		q.Config.Explicit = explicit
		New().QueueDefaults(&q)
		equal(t, "has retention", q.Config.Retention != 0, explicit != nil)
		equal(t, "default retention", q.Config.Defaults.Retention, 0)
	}
}
