package admin

import (
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/leasemq/broker/core"
)

func apiQueue(q core.Queue, st core.QueueStats) Queue {
	return Queue{
		Name:       q.Name,
		CreatedAt:  fromMillis(q.CreatedAt),
		ModifiedAt: fromMillis(q.ModifiedAt),
		Stats:      apiStats(st),
		Settings:   apiSettings(q.Config),
	}
}

func apiStats(st core.QueueStats) Stats {
	return Stats{
		Messages: st.Messages, Ready: st.Ready, InFlight: st.InFlight, Delayed: st.Delayed,
		Bytes: st.Bytes, Oldest: fromMillis(st.OldestAt), Waiters: st.Waiters, Arrived: st.Arrived,
	}
}

func apiSettings(c core.QueueConfig) Settings {
	return Settings{
		Kind:              enumName(c.Kind, append(kindNames(), "memory")), // only sessions create memory queues
		VisibilityTimeout: Duration(c.VisibilityTimeout),
		Delay:             Duration(c.Delay),
		Retention:         Duration(c.Retention),
		ReceiveWait:       Duration(c.ReceiveWait),
		MaxMessageBytes:   c.MaxMessageBytes,
		MaxMessages:       c.MaxMessages,
		MaxBytes:          c.MaxBytes,
		Overflow:          enumName(c.Overflow, append(overflowNames(), "close")),
		Marks:             enumName(c.Marks, marksNames()),
		ContentDedup:      c.ContentDedup,
		DedupScope:        enumName(c.DedupScope, scopeNames()),
		Redelivery: Redelivery{
			DeadLetterQueue: c.Redelivery.DeadLetterQueue,
			MaxReceives:     c.Redelivery.MaxReceives,
			InitialDelay:    Duration(c.Redelivery.InitialDelay),
			Multiplier:      c.Redelivery.Multiplier,
			MaxDelay:        Duration(c.Redelivery.MaxDelay),
		},
		ExpiredToDLQ: c.ExpiredToDLQ,
		CopyTo:       c.Routes.CopyTo,
		MoveTo:       c.Routes.MoveTo,
		PublishTopic: c.Routes.PublishTopic,
		Attributes:   c.Attributes,
		Tags:         c.Tags,
	}
}

// queueConfig validates and converts settings. Attributes equal to old are not validated again, because they
// may have been stored by a version or frontend with different rules.
func (a *backend) queueConfig(settings Settings, old map[string]string) (core.QueueConfig, error) {
	c, err := settings.config()
	if err == nil && a.setAttributes != nil && !maps.Equal(c.Attributes, old) {
		err = a.setAttributes(&c, c.Attributes)
	}
	return c, err
}

// config converts s to the engine's representation.
func (s Settings) config() (core.QueueConfig, error) {
	kind, errKind := parseEnum[core.QueueKind]("kind", s.Kind, kindNames())
	overflow, errOverflow := parseEnum[core.Overflow]("overflow", s.Overflow, overflowNames())
	marks, errMarks := parseEnum[core.Marks]("marks", s.Marks, marksNames())
	scope, errScope := parseEnum[core.DedupScope]("dedup_scope", s.DedupScope, scopeNames())
	if err := errors.Join(errKind, errOverflow, errMarks, errScope); err != nil {
		return core.QueueConfig{}, fmt.Errorf("%w: %w", core.ErrInvalidConfig, err)
	}
	if kind != core.KindFIFO && (s.ContentDedup || scope != core.DedupQueue) {
		return core.QueueConfig{}, fmt.Errorf("%w: content_dedup and dedup_scope require a FIFO queue", core.ErrInvalidConfig)
	}
	return core.QueueConfig{
		Kind:              kind,
		VisibilityTimeout: time.Duration(s.VisibilityTimeout),
		Delay:             time.Duration(s.Delay),
		Retention:         time.Duration(s.Retention),
		ReceiveWait:       time.Duration(s.ReceiveWait),
		MaxMessageBytes:   s.MaxMessageBytes,
		MaxMessages:       s.MaxMessages,
		MaxBytes:          s.MaxBytes,
		Overflow:          overflow,
		Marks:             marks,
		ContentDedup:      s.ContentDedup,
		DedupScope:        scope,
		Redelivery: core.Redelivery{
			DeadLetterQueue: s.Redelivery.DeadLetterQueue,
			MaxReceives:     s.Redelivery.MaxReceives,
			InitialDelay:    time.Duration(s.Redelivery.InitialDelay),
			Multiplier:      s.Redelivery.Multiplier,
			MaxDelay:        time.Duration(s.Redelivery.MaxDelay),
		},
		ExpiredToDLQ: s.ExpiredToDLQ,
		Routes:       core.Routes{CopyTo: s.CopyTo, MoveTo: s.MoveTo, PublishTopic: s.PublishTopic},
		Attributes:   s.Attributes,
		Tags:         s.Tags,
	}, nil
}
