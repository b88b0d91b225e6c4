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

func TestStoredSessionKeepsLimitsThatDiscardLess(t *testing.T) {
	q := core.Queue{Name: "mqtt/a", Config: settings.QueueConfig{MaxMessages: 5_000_000, MaxBytes: 1 << 20, Overflow: settings.OverflowReject}}
	New().QueueDefaults(&q)
	for _, cfg := range []*settings.QueueConfig{&q.Config, q.Config.Defaults} {
		equal(t, "max_messages", cfg.MaxMessages, 5_000_000)
		equal(t, "max_size", cfg.MaxBytes, 1<<30)
		equal(t, "overflow", cfg.Overflow, settings.OverflowReject)
	}
}
