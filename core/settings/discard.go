package settings

import "slices"

// A DiscardRule is a way in which a queue's settings discard acknowledged messages. The engine estimates the loss when
// a change tightens a rule, and applies no rule while a queue's settings may be outdated.
type DiscardRule struct {
	Key    string   // the key of the rule's main setting
	Fields []string // the fields of QueueConfig that affect what the rule discards
	// Tightened reports whether the rule could, under the next settings, discard a message that the old ones keep.
	Tightened func(old, next *QueueConfig) bool
}

// The values of DiscardRule.Key.
const (
	DiscardByRetention   = "retention"
	DiscardByOverflow    = "overflow"
	DiscardByMaxReceives = "dead_letter.max_receives"
	DiscardByPersistence = "dead_letter.persistent_only"
	DiscardByIdleExpiry  = "idle_expiry"
	DiscardByHistory     = KeyHistory
)

// DiscardRules returns all rules. A new setting that can discard messages must be added here. The tests of package core
// then ask for an example, with which they check the estimate and the hold.
func DiscardRules() []DiscardRule {
	return []DiscardRule{
		{
			Key:    DiscardByRetention,
			Fields: []string{"Retention", "RetentionFrom", "ExpiredToDLQ"},
			Tightened: func(old, next *QueueConfig) bool {
				stopsDeadLettering := old.ExpiredToDLQ && !next.ExpiredToDLQ
				return Lowered(old.Retention, next.Retention) || stopsDeadLettering || startsRetentionEarlier(old, next)
			},
		},
		{
			Key:    DiscardByOverflow,
			Fields: []string{"Overflow", "MaxMessages", "MaxBytes", "Shards"}, // the partitions share the limits
			Tightened: func(old, next *QueueConfig) bool {
				if !next.DropsOldest() {
					return false
				}
				lowered := Lowered(old.MaxMessages, next.MaxMessages) || Lowered(old.MaxBytes, next.MaxBytes)
				return lowered || !old.DropsOldest()
			},
		},
		{
			Key:    DiscardByMaxReceives,
			Fields: []string{"Redelivery.MaxReceives", "Redelivery.DeadLetterQueue"},
			Tightened: func(old, next *QueueConfig) bool {
				target := next.Redelivery.DeadLetterQueue
				if target != old.Redelivery.DeadLetterQueue {
					return true // another dead-letter queue has its own rules
				}
				return target == "" && Lowered(old.Redelivery.MaxReceives, next.Redelivery.MaxReceives)
			},
		},
		{
			Key:    DiscardByPersistence,
			Fields: []string{"Redelivery.PersistentOnly"},
			Tightened: func(old, next *QueueConfig) bool {
				return next.Redelivery.PersistentOnly && !old.Redelivery.PersistentOnly
			},
		},
		{
			Key:    DiscardByIdleExpiry,
			Fields: []string{"IdleExpiry", "OrphanExpiry", "DiscardIdle", "ForDeadLetters", "PausedAt"},
			// Even an unchanged period counts, because its effect also depends on the queue's placement and last use.
			Tightened: func(_, next *QueueConfig) bool { return next.IdleExpiry > 0 || next.OrphanExpiry > 0 },
		},
		{
			Key:    DiscardByHistory,
			Fields: []string{"History"},
			// Turning a history off discards nothing early, but it may still have entries when it is turned on again.
			Tightened: func(old, next *QueueConfig) bool { return Lowered(old.History, next.History) },
		},
	}
}

// Lowered reports whether the next value of a limit is stricter than the old one. Zero means no limit.
func Lowered[T ~int | ~int64](old, next T) bool {
	if next <= 0 {
		return false
	}
	return old == 0 || next < old
}

// startsRetentionEarlier reports whether dead letters that arrive under the next settings may expire earlier because of
// RetentionFrom. Those that are already in the queue keep their enqueue time.
func startsRetentionEarlier(old, next *QueueConfig) bool {
	if next.Retention <= 0 || next.Kind == KindFIFO || next.RetentionFrom == RetentionFromArrival {
		return false
	}
	// As a default, RetentionFromSend applies to fewer dead letters than when it is chosen.
	newlyChosen := next.RetentionFromChosen() && !old.RetentionFromChosen()
	return old.RetentionFrom == RetentionFromArrival || newlyChosen
}

// RetentionFromChosen reports whether RetentionFrom was set for the queue or by a policy, and is not just a default.
func (c *QueueConfig) RetentionFromChosen() bool {
	return slices.Contains(c.Explicit, "retention_from") || c.InheritedFrom("retention_from") != ""
}
