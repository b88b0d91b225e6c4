// Package settings defines the settings of a queue, their defaults and their validation. It also defines how policies
// supply settings, and how a queue is placed on shards.
//
// Only some names of this package are stable; see "Compatibility" in [github.com/leasemq/broker].
package settings

import (
	"errors"
	"time"
)

// Limits on names and settings.
const (
	MaxQueueNameBytes = 256      // see ValidQueueName
	MaxConfigBytes    = 64 << 10 // total size of a queue's attributes and tags
	MaxVisibility     = 12 * time.Hour
	MaxDelay          = 365 * 24 * time.Hour
)

// ScheduledPrefix is the queue name prefix that the core reserves for topic messages whose copies it makes later.
const ScheduledPrefix = "$scheduled/"

// HistoryPrefix, followed by the name of a queue, names the internal queue that holds its history.
const HistoryPrefix = "$history/"

// DefaultRetention is the retention period that DefaultQueueConfig sets.
const DefaultRetention = 4 * 24 * time.Hour

// Errors of this package.
var (
	ErrInvalidConfig = errors.New("queue configuration is not valid")
	ErrForward       = errors.New("message cannot be routed") // see Forwarding.PublishTopic
)
