package core

import (
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// Some queues cannot have a history or a delivery rate. They refuse such a setting of their own, and skip that of a policy.
//
// A queue that has such a setting can still gain a partition, because dead letters are never refused; see Router.Stranded. Its
// partitions then share the rate, and the history covers the home shard.

// restrictedSettings returns the keys of those settings that are in use in cfg.
func restrictedSettings(cfg *settings.QueueConfig) (keys []string) {
	if cfg.History != 0 {
		keys = append(keys, settings.KeyHistory)
	}
	if cfg.DeliveryRate != "" {
		keys = append(keys, settings.KeyDeliveryRate)
	}
	return keys
}

// checkRestricted returns why a queue cannot have the setting with the given key, or nil.
func (e *Engine) checkRestricted(rec *record.Queue, key string) error {
	switch {
	case rec.Config.Kind == settings.KindMemory:
		return fmt.Errorf("%w: a non-durable subscription or temporary queue cannot have %s", ErrInvalidConfig, key)
	case rec.Placement != nil:
		return fmt.Errorf("%w: a queue with %s must be on shard 0 only", ErrCrossShard, key)
	case key != settings.KeyHistory:
		return nil
	case e.names.reservedQueue(rec.Name):
		return fmt.Errorf("%w: an internal queue cannot have a history", ErrInvalidConfig)
	case e.subscriptions.OfflineBytes > 0:
		return fmt.Errorf("%w: on a database, history requires storage.max_size", ErrInvalidConfig)
	}
	return nil
}

// checkOwnSettings checks the restricted settings of a record that has been placed and is about to be stored. The old record
// is nil for a new queue. What has not changed passes, so that a queue's settings can always be written back.
func (e *Engine) checkOwnSettings(rec, old *record.Queue) error {
	for _, key := range restrictedSettings(rec.Config) {
		had := old != nil && slices.Contains(restrictedSettings(old.WithoutPolicies().Config), key)
		if had && e.placement(rec).Equal(e.placement(old)) {
			continue
		}
		if err := e.checkRestricted(rec, key); err != nil {
			return err
		}
		if err := e.RequireFormat(); err != nil {
			return fmt.Errorf("%s: %w", key, err)
		}
	}
	return nil
}

// skipRestricted removes the settings that policies have supplied to rec although the queue cannot have them. It modifies
// rec.Config.
func (e *Engine) skipRestricted(rec *record.Queue) {
	cfg := rec.Config
	for _, key := range restrictedSettings(cfg) {
		if cfg.InheritedFrom(key) == "" || e.checkRestricted(rec, key) == nil {
			continue
		}
		if key == settings.KeyHistory {
			cfg.History = 0
		} else {
			cfg.DeliveryRate = ""
		}
		cfg.Inherited = slices.DeleteFunc(cfg.Inherited, func(s settings.InheritedSetting) bool { return s.Key == key })
	}
}

// skippedSettings returns inspect.Facts.SkippedSettings.
func (e *Engine) skippedSettings(rec *record.Queue) (sentences []string) {
	rec = rec.WithoutPolicies()
	if e.shard != HomeShard {
		sentences = strandedSettings(rec.Config, e.shard)
	}
	p := e.resolver.current()
	if p == nil || e.resolver.exempt(rec.Name) {
		return sentences
	}
	cfg := *rec.Config
	target := e.resolver.targetWithFilters(rec)
	p.Apply(target, &cfg)
	if explainer, ok := p.(settings.PolicyExplainer); ok {
		sentences = append(sentences, explainer.Skipped(target, &cfg)...)
	}
	for _, key := range restrictedSettings(&cfg) {
		policy := cfg.InheritedFrom(key)
		if err := e.checkRestricted(rec, key); err != nil && policy != "" {
			sentences = append(sentences, fmt.Sprintf("The %s of the policy %q does not apply: %v.", key, policy, err))
		}
	}
	return sentences
}

// strandedSettings describes how a queue's own settings apply to a partition that it has gained on the given shard.
func strandedSettings(cfg *settings.QueueConfig, shard int) (sentences []string) {
	if cfg.History != 0 {
		sentences = append(sentences, fmt.Sprintf("The history has no entries for the messages that arrived on shard %d, "+
			"such as dead letters. To record them all, keep their source queues on shard 0.", shard))
	}
	if cfg.DeliveryRate != "" {
		sentences = append(sentences, fmt.Sprintf("Messages such as dead letters have arrived on shard %d, "+
			"so each partition delivers an equal share of the delivery_rate.", shard))
	}
	return sentences
}
