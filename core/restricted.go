package core

import (
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// Some queues cannot have a history or a delivery rate. They refuse such a setting of their own, and skip that of a policy.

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
	p := e.resolver.current()
	if p == nil || e.resolver.exempt(rec.Name) {
		return nil
	}
	cfg := *rec.Config
	p.Apply(e.resolver.targetWithFilters(rec), &cfg)
	for _, key := range restrictedSettings(&cfg) {
		policy := cfg.InheritedFrom(key)
		if err := e.checkRestricted(rec, key); err != nil && policy != "" {
			sentences = append(sentences, fmt.Sprintf("The %s of the policy %q does not apply: %v.", key, policy, err))
		}
	}
	return sentences
}
