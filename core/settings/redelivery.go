package settings

import (
	"fmt"
	"strings"
	"time"
)

// Redelivery is the retry and dead-letter policy for failed deliveries.
type Redelivery struct {
	// DeadLetterQueue names the queue that receives dead letters, if any. The name may contain a placeholder, which
	// DeadLetterName expands.
	DeadLetterQueue string `json:"dead_letter_queue,omitzero"`
	// MaxReceives is how many deliveries of a message may fail before the message is dead-lettered. The largest allowed
	// value is 1000. Zero means that there is no limit and no dead-letter queue.
	MaxReceives  int           `json:"max_receives,omitzero"`
	InitialDelay time.Duration `json:"initial_delay,omitzero"`
	// Multiplier is the factor by which the redelivery delay grows after each failed delivery, starting from
	// InitialDelay. Values below 1 are treated as 1.
	Multiplier float64       `json:"multiplier,omitzero"`
	MaxDelay   time.Duration `json:"max_delay,omitzero"`
	// AfterTimeout also applies the backoff when a visibility timeout expires.
	AfterTimeout bool `json:"after_timeout,omitzero"`
	// PersistentOnly discards non-persistent messages instead of dead-lettering them.
	PersistentOnly bool `json:"persistent_only,omitzero"`

	// ClientTarget records that a client, not the operator, chose the dead-letter queue. It holds the name that the
	// client chose. While DeadLetterQueue has that same name, the broker does not create the dead-letter queue on
	// demand, because the client may lack permission to create queues.
	ClientTarget string `json:"client_target,omitzero"`
}

// QueuePlaceholder stands for the name of the source queue in Redelivery.DeadLetterQueue.
const QueuePlaceholder = "{queue}"

// DeadLetterName returns the name of a queue's dead-letter queue. It replaces QueuePlaceholder in the configured name
// with the name of the source, adjusted as follows:
//   - The suffix ".fifo" moves to the end of the result.
//   - Slashes become dots, so that the dead letters of an internal queue are in a queue that clients can read.
//   - A result that is too long is shortened and ends in a hash.
func DeadLetterName(configured, source string) string {
	if !strings.Contains(configured, QueuePlaceholder) {
		return configured
	}
	base := strings.TrimSuffix(source, ".fifo")
	suffix := source[len(base):]
	template := strings.TrimSuffix(configured, ".fifo")
	name := strings.ReplaceAll(template, QueuePlaceholder, strings.ReplaceAll(base, "/", "."))
	if len(name)+len(suffix) > MaxQueueNameBytes {
		suffix = fmt.Sprintf("-%016x%s", GroupHash(source), suffix)
		name = strings.ToValidUTF8(name[:MaxQueueNameBytes-len(suffix)], "")
	}
	return name + suffix
}

// SourceInName is the inverse of DeadLetterName. It reports whether a queue name fits the configured name of a
// dead-letter queue. If so, it also returns the text that replaced the placeholder. For example, "orders-dead" fits
// "{queue}-dead", and the source is "orders".
func SourceInName(configured, name string) (source string, ok bool) {
	prefix, suffix, perQueue := strings.Cut(strings.TrimSuffix(configured, ".fifo"), QueuePlaceholder)
	if !perQueue {
		return "", configured == name
	}
	base := strings.TrimSuffix(name, ".fifo")
	source, hasPrefix := strings.CutPrefix(base, prefix)
	if source, ok = strings.CutSuffix(source, suffix); !ok || !hasPrefix || source == "" {
		return "", false
	}
	return source + name[len(base):], true
}

// OnDemand reports whether the broker creates the dead-letter queue when a message needs it.
func (r *Redelivery) OnDemand() bool {
	return r.DeadLetterQueue != "" && r.DeadLetterQueue != r.ClientTarget
}

// Backoff returns the redelivery delay after n failures. If r.InitialDelay is zero, the queue has no backoff
// configured. The result is then the fallback delay that the caller passed as "other", capped at MaxVisibility.
func (r *Redelivery) Backoff(n int, other time.Duration) time.Duration {
	d := r.InitialDelay
	if d == 0 {
		return min(other, MaxVisibility)
	}
	limit := r.MaxDelay
	if limit == 0 {
		limit = MaxVisibility
	}
	for range n - 1 {
		if r.Multiplier <= 1 || d >= limit {
			break
		}
		d = time.Duration(float64(d) * r.Multiplier)
	}
	return min(d, limit)
}

// Exhausted reports whether a message with that many failed deliveries has reached MaxReceives.
func (r *Redelivery) Exhausted(failures uint32) bool {
	return r.MaxReceives > 0 && int(failures) >= r.MaxReceives
}

// DelayAfterTimeout returns how many milliseconds a message stays hidden after its visibility timeout has ended.
func (r *Redelivery) DelayAfterTimeout(failures uint32) int64 {
	if !r.AfterTimeout || r.Exhausted(failures) {
		return 0
	}
	return r.Backoff(int(failures), 0).Milliseconds()
}
