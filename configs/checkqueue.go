package configs

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/leasemq/broker/internal/deliveryrate"
)

// Limits on the queues that are declared in the configuration.
const (
	MaxQueues           = 10_000
	maxQueueNameBytes   = 256
	maxTags             = 50
	maxTagKey           = 128 // maximum length of a tag name, in characters
	maxTagValue         = 256 // maximum length of a tag value, in characters
	maxSuggestionQueues = 100 // with more queues than this, errors omit spelling suggestions
)

// queues validates the declared queues, the policies and the bindings.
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
	inheritable := slices.ContainsFunc(c.Policies, func(p Policy) bool { return p.DeadLetter.Queue != "" })
	for _, q := range c.Queues {
		key := "queues." + q.Name
		k.kind(key, q)
		k.queue(c, key, q)
		k.deadLetter(key, q, inheritable)
		k.forwarding(key, q, byName)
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
	if !isFIFO && q.DedupScope == "group" {
		k.fail(key+".dedup_scope", "only FIFO queues deduplicate")
	}
	if q.Overflow == "close" {
		k.fail(key+".overflow",
			"close applies only to non-durable subscriptions and temporary queues: use reject or drop-oldest")
	}
	if isFIFO && q.DeliveryRecords == "async" {
		k.fail(key+".delivery_records", "must be sync for a FIFO queue")
	}
}

// queue validates q's shards, delivery rate, redelivery multiplier and tags. Their rules are too complex for the "min"
// and "max" struct tags that limit the other settings.
func (k *checker) queue(c Config, key string, q Queue) {
	k.shards(c, key, q)
	if q.DeliveryRate != nil {
		if _, err := deliveryrate.Interval(*q.DeliveryRate); err != nil {
			k.fail(key+".delivery_rate", "%w", err)
		}
	}
	if m := q.Redelivery.Multiplier; m != nil {
		if err := checkMultiplier(*m); err != nil {
			k.fail(key+".redelivery.multiplier", "%w", err)
		}
	}
	if err := checkTags(q.Tags); err != nil {
		k.fail(key+".tags", "%w", err)
	}
}

// CheckQueueSetting applies the range of the configuration file to a value from another source. The field must come
// from [QueueFields], and the value must have its type.
func CheckQueueSetting(f Field, value any) error {
	if err := f.checkBounds(reflect.ValueOf(value)); err != nil {
		return err
	}
	switch f.Key {
	case "redelivery.multiplier":
		return checkMultiplier(value.(float64))
	case "delivery_rate":
		_, err := deliveryrate.Interval(value.(string))
		return err
	case "tags":
		return checkTags(value.(map[string]string))
	}
	return nil
}

func checkMultiplier(m float64) error {
	if m > 0 && m < 1 {
		return fmt.Errorf("%v cannot shorten the delay: use 1 or more", m)
	}
	return nil
}

func checkTags(tags map[string]string) error {
	if len(tags) > maxTags {
		return fmt.Errorf("%d tags exceed the limit of %d", len(tags), maxTags)
	}
	for _, name := range slices.Sorted(maps.Keys(tags)) {
		if n := utf8.RuneCountInString(name); n == 0 || n > maxTagKey || !utf8.ValidString(name) {
			return fmt.Errorf("the name %.200q must have 1-%d characters", name, maxTagKey)
		}
		if value := tags[name]; utf8.RuneCountInString(value) > maxTagValue || !utf8.ValidString(value) {
			return fmt.Errorf("the value of %s is longer than %d characters", name, maxTagValue)
		}
	}
	return nil
}

// deadLetter validates the dead-letter settings of q. If inheritable is set, a policy may supply the dead-letter queue.
// The node then checks that one does, because only it can match the policies.
func (k *checker) deadLetter(key string, q Queue, inheritable bool) {
	d := q.DeadLetter
	key += ".dead_letter"
	if d.Queue == "" {
		if setting := d.NeedsQueue(); setting != "" && !inheritable {
			k.fail(key+"."+setting, "requires dead_letter.queue")
		}
	} else if err := CheckDeadLetterName(d.Queue, q.Name); err != nil {
		k.fail(key+".queue", "%w", err)
	} else if d.MaxReceives == nil || *d.MaxReceives == 0 {
		k.fail(key, "needs max_receives, the number of receives before a message moves to %s", d.Queue)
	}
}

// NeedsQueue names a setting of d that depends on a dead-letter queue, or returns "" if there is none.
func (d DeadLetter) NeedsQueue() string {
	switch {
	case d.MaxReceives != nil && *d.MaxReceives != 0:
		return "max_receives"
	case d.Expired != nil && *d.Expired:
		return "expired"
	case d.PersistentOnly != nil && *d.PersistentOnly:
		return "persistent_only"
	}
	return ""
}

// CheckDeadLetterName validates the setting dead_letter.queue of the queue named source.
func CheckDeadLetterName(name, source string) error {
	switch {
	case name == source || name == queuePlaceholder:
		return errors.New("a queue cannot be its own dead-letter queue")
	case len(name) > maxQueueNameBytes || strings.ContainsAny(strings.ReplaceAll(name, queuePlaceholder, ""), "{}"):
		return fmt.Errorf("invalid name %.300q: use at most %d bytes and no placeholder other than %s",
			name, maxQueueNameBytes, queuePlaceholder)
	}
	return nil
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

// forwarding checks that every queue named in copy_to or forward_to is declared in the configuration. The core makes the
// other checks on forwarding rules.
func (k *checker) forwarding(key string, q Queue, byName map[string]Queue) {
	for _, to := range q.CopyTo {
		k.known(key+".copy_to", to, byName)
	}
	if q.ForwardTo != "" {
		k.known(key+".forward_to", q.ForwardTo, byName)
	}
}

// cycles reports copy_to and forward_to rules that form a loop. It uses a depth-first search.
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
				k.fail("queues."+name, "copy_to or forward_to forms a cycle through %s", to)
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

// targets returns the queues named by copy_to and forward_to.
func (q Queue) targets() []string {
	if q.ForwardTo == "" {
		return q.CopyTo
	}
	return append(slices.Clone(q.CopyTo), q.ForwardTo)
}
