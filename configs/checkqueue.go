package configs

import (
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// Limits on the queues that are declared in the configuration.
const (
	MaxQueues           = 10_000
	maxQueueNameBytes   = 256
	minRetention        = time.Second
	maxTags             = 50
	maxTagKey           = 128 // maximum length of a tag name, in characters
	maxTagValue         = 256 // maximum length of a tag value, in characters
	maxSuggestionQueues = 100 // with more queues than this, errors omit spelling suggestions
)

// queues validates the declared queues, auto_create_queue and the bindings.
func (k *checker) queues(c Config) {
	if len(c.Queues) > MaxQueues {
		k.fail("queues", "%d queues exceed the limit of %d", len(c.Queues), MaxQueues)
		return
	}
	byName := make(map[string]Queue, len(c.Queues))
	for _, q := range c.Queues {
		if _, twice := byName[q.Name]; twice {
			k.fail("queues."+q.Name, "listed twice")
		}
		byName[q.Name] = q
	}
	for _, q := range c.Queues {
		key := "queues." + q.Name
		k.kind(key, q)
		k.queue(c, key, q)
		k.deadLetter(key, q)
		k.forwarding(key, q, byName)
	}
	if q := c.AutoCreateQueue; q != nil {
		const key = "auto_create_queue"
		if q.FIFO != nil || q.Priority != nil {
			k.fail(key, "fifo and priority cannot be set here; a queue is FIFO if its name ends in %s", fifoSuffix)
		}
		k.queue(c, key, *q)
		k.deadLetter(key, *q)
		k.forwarding(key, *q, byName)
	}
	k.policies(c, byName)
	k.cycles(c.Queues, byName)
	k.bindings(c.Topics.Bindings, byName)
}

// kind validates the queue's name. It also checks that the settings suit the kind of queue, FIFO or standard.
func (k *checker) kind(key string, q Queue) {
	isFIFO := q.IsFIFO()
	if q.Name == "" || len(q.Name) > maxQueueNameBytes || !utf8.ValidString(q.Name) {
		k.fail(key, "invalid name: use 1-%d bytes of UTF-8", maxQueueNameBytes)
		return
	}
	switch {
	case q.FIFO != nil && *q.FIFO && !isFIFO:
		k.fail(key+".fifo", "the name of a FIFO queue must end in %s", fifoSuffix)
	case q.FIFO != nil && !*q.FIFO && isFIFO:
		k.fail(key+".fifo", "cannot be false for a queue whose name ends in %s", fifoSuffix)
	case q.Priority != nil && *q.Priority && isFIFO:
		k.fail(key+".priority", "a FIFO queue cannot have priorities")
	}
	if !isFIFO && q.ContentDedup != nil && *q.ContentDedup {
		k.fail(key+".content_dedup", "only FIFO queues deduplicate")
	}
	if !isFIFO && q.DedupScope != "" {
		k.fail(key+".dedup_scope", "only FIFO queues deduplicate")
	}
	if q.Overflow == "close" {
		k.fail(key+".overflow", "close applies only to non-durable subscriptions and temporary queues: use reject or drop-oldest")
	}
	if isFIFO && q.DeliveryRecords == "async" {
		k.fail(key+".delivery_records", "must be sync for a FIFO queue")
	}
}

// queue validates q's shards, retention period, redelivery multiplier and SQS tags. Their rules are too complex for the
// "min" and "max" struct tags that limit the other settings.
func (k *checker) queue(c Config, key string, q Queue) {
	k.shards(c, key, q)
	if r := q.Retention; r != nil && *r != 0 && *r < minRetention {
		k.fail(key+".retention", "%s is neither 0s (unlimited) nor at least %s", DurationText(*r), DurationText(minRetention))
	}
	if m := q.Redelivery.Multiplier; m != nil && *m > 0 && *m < 1 {
		k.fail(key+".redelivery.multiplier", "%v cannot shorten the delay: use 1 or more", *m)
	}
	if len(q.Tags) > maxTags {
		k.fail(key+".tags", "%d tags exceed the limit of %d", len(q.Tags), maxTags)
	}
	for _, name := range slices.Sorted(maps.Keys(q.Tags)) {
		value := q.Tags[name]
		if n := utf8.RuneCountInString(name); n == 0 || n > maxTagKey || !utf8.ValidString(name) {
			k.fail(key+".tags", "the name %q must have 1-%d characters", name, maxTagKey)
		}
		if utf8.RuneCountInString(value) > maxTagValue || !utf8.ValidString(value) {
			k.fail(key+".tags", "the value of %s is longer than %d characters", name, maxTagValue)
		}
	}
}

// deadLetter validates the dead-letter settings of q.
func (k *checker) deadLetter(key string, q Queue) {
	d := q.DeadLetter
	key += ".dead_letter"
	switch {
	case d.Queue == "" && d.MaxReceives != nil:
		k.fail(key+".max_receives", "requires dead_letter.queue")
	case d.Queue == "" && d.Expired != nil:
		k.fail(key+".expired", "requires dead_letter.queue")
	case d.Queue == "" && d.PersistentOnly != nil:
		k.fail(key+".persistent_only", "requires dead_letter.queue")
	case d.Queue == "":
		return
	case d.Queue == q.Name || d.Queue == queuePlaceholder:
		k.fail(key+".queue", "a queue cannot be its own dead-letter queue")
	case len(d.Queue) > maxQueueNameBytes || strings.ContainsAny(strings.ReplaceAll(d.Queue, queuePlaceholder, ""), "{}"):
		k.fail(key+".queue", "invalid name %q: use at most %d bytes and no placeholder other than %s", d.Queue, maxQueueNameBytes, queuePlaceholder)
	case d.MaxReceives == nil:
		k.fail(key, "needs max_receives, the number of receives before a message moves to %s", d.Queue)
	}
}

// known records an error if the configuration does not declare the named queue.
func (k *checker) known(key, name string, byName map[string]Queue) {
	if _, ok := byName[name]; ok {
		return
	}
	near := ""
	if len(byName) <= maxSuggestionQueues {
		near = didYouMean(name, slices.Sorted(maps.Keys(byName)))
	}
	k.fail(key, "%s is not declared in queues%s", name, near)
}

// forwarding checks that every queue named in copy_to or move_to is declared in the configuration. The core makes the
// other checks on forwarding rules.
func (k *checker) forwarding(key string, q Queue, byName map[string]Queue) {
	for _, to := range q.CopyTo {
		k.known(key+".copy_to", to, byName)
	}
	if q.MoveTo != "" {
		k.known(key+".move_to", q.MoveTo, byName)
	}
}

// cycles reports copy_to and move_to rules that form a loop. It uses a depth-first search.
func (k *checker) cycles(queues []Queue, byName map[string]Queue) {
	const visiting, done = 1, 2
	state := make(map[string]int, len(byName))
	var follow func(name string)
	follow = func(name string) {
		state[name] = visiting
		q := byName[name]
		for _, to := range q.targets() {
			switch _, declared := byName[to]; {
			case !declared || state[to] == done:
			case to == name:
				// Skip a queue that forwards to itself; the core reports that error.
			case state[to] == visiting:
				k.fail("queues."+name, "copy_to or move_to forms a cycle through %s", to)
			default:
				follow(to)
			}
		}
		state[name] = done
	}
	for _, q := range queues {
		if state[q.Name] == 0 && len(q.targets()) > 0 {
			follow(q.Name)
		}
	}
}

// targets returns the queues named by copy_to and move_to.
func (q Queue) targets() []string {
	if q.MoveTo == "" {
		return q.CopyTo
	}
	return append(slices.Clone(q.CopyTo), q.MoveTo)
}
