package sqs

import (
	"context"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// queueDefaults returns the settings of a queue that an SQS client creates.
func (c *Config) queueDefaults(kind settings.QueueKind) settings.QueueConfig {
	if c.lenient() {
		return settings.UnlimitedQueueConfig(kind) // ElasticMQ has no retention period
	}
	return settings.DefaultQueueConfig(kind)
}

// dropLossyDefaults removes the defaults of release 0.1.0 that discard messages: the retention period of a queue that
// replaces one of ElasticMQ, and content-based deduplication of an auto-created queue. It reports whether q had any.
func (c *Config) dropLossyDefaults(q *settings.QueueConfig) bool {
	defaults := settings.DefaultQueueConfig(q.Kind)
	if q.Defaults != nil {
		defaults = q.Defaults.Clone()
	}
	unchosen := func(key string) bool { return !slices.Contains(q.Explicit, key) }
	expires := c.lenient() && defaults.Retention == settings.DefaultRetention && unchosen("retention")
	deduplicates := q.AutoCreated && defaults.ContentDedup && unchosen("content_dedup")
	if expires {
		defaults.Retention = 0
		if q.Retention == settings.DefaultRetention {
			q.Retention = 0
		}
	}
	if deduplicates {
		defaults.ContentDedup = false
		q.ContentDedup = false
	}
	if expires || deduplicates {
		q.Defaults = &defaults
	}
	return expires || deduplicates
}

// updateDefaults applies dropLossyDefaults to the stored queues, unless the settings rule out that any has such defaults.
func (s *server) updateDefaults(ctx context.Context, client *core.Client) {
	if !s.config.lenient() && s.config.AutoCreate == "never" {
		return
	}
	visitQueues(ctx, client, func(q core.Queue) {
		if !s.config.dropLossyDefaults(&q.Config) {
			return
		}
		_, err := client.Configure(ctx, q.Name, func(own *settings.QueueConfig) error {
			s.config.dropLossyDefaults(own)
			return nil
		})
		if err == nil { // otherwise, the next primary tries again
			s.host.Logger.Info("queue no longer discards messages by default", "queue", q.Name)
		}
	})
}
