package mqtt

import (
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func TestStoredQueuesKeepOnlyChosenLimits(t *testing.T) {
	obsolete := sessionQueueConfig()
	obsolete.MaxMessages = 1_000_000
	obsolete.MaxBytes = 1 << 30
	for name, c := range map[string]struct {
		change          func(*settings.QueueConfig)
		messages, bytes int64
	}{
		"defaults":                {func(*settings.QueueConfig) {}, 0, 0},
		"saved defaults":          {(*settings.QueueConfig).SaveDefaults, 0, 0},
		"another default":         {func(c *settings.QueueConfig) { c.MaxMessages = 5000 }, 0, 0},
		"another limit":           {func(c *settings.QueueConfig) { c.SaveDefaults(); c.MaxMessages = 5 }, 5, 0},
		"the default, but chosen": {func(c *settings.QueueConfig) { c.SetExplicit("max_size") }, 0, 1 << 30},
		"chosen after an upgrade": {func(c *settings.QueueConfig) { c.Defaults = new(sessionQueueConfig()) }, 1_000_000, 1 << 30},
	} {
		for _, queue := range []string{"mqtt/lamp", "share/g/t"} {
			q := core.Queue{Name: queue, Config: obsolete}
			c.change(&q.Config)
			New().QueueDefaults(&q)
			if q.Config.MaxMessages != c.messages || q.Config.MaxBytes != c.bytes {
				t.Errorf("%s with %s: limits are %d messages and %d bytes, want %d and %d",
					queue, name, q.Config.MaxMessages, q.Config.MaxBytes, c.messages, c.bytes)
			}
		}
	}
}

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
