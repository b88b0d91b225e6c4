// Package queuesettings converts queue settings between the configuration file, the REST API, the CLI and
// the engine. [configs.Queue] defines their names, types and help texts. To add a setting, add a field there
// and an entry to engineFields.
package queuesettings

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// These functions return the same slices in every call, so callers must not modify the results. Building the slices
// needs reflection, which is too slow to repeat for each queue in a list.
var (
	queueFields   = sync.OnceValue(configs.QueueFields)
	locatedFields = sync.OnceValue(locateFields)
)

// Settings holds some or all of a queue's settings by key, such as "dead_letter.queue".
//
// Each value has the type of the matching field in [configs.Queue], without the pointer: a *int field gives an int.
// Maps and slices are shared and must not be modified.
type Settings map[string]any

// AttributeSetter validates protocol-specific queue attributes, such as an SQS Policy. It stores them in the
// QueueConfig, replacing the existing attributes.
//
// Pass a nil AttributeSetter to store attributes without validation.
type AttributeSetter func(*settings.QueueConfig, map[string]string) error

// enum points to a numeric field of settings.QueueConfig that users set by name, such as "drop-oldest".
type enum struct {
	value *uint8
	names []string // indexed by value
}

// engineFields maps each setting key to a pointer to the matching field of c. If a setting is a choice of names, such
// as "reject" or "drop-oldest", the pointer is wrapped in an enum.
//
// The "fifo" and "priority" settings have no entry, because they share one field, c.Kind.
func engineFields(c *settings.QueueConfig) map[string]any {
	return map[string]any{
		"visibility_timeout":       &c.VisibilityTimeout,
		"delay":                    &c.Delay,
		"receive_wait":             &c.ReceiveWait,
		"retention":                &c.Retention,
		"history":                  &c.History,
		"delivery_rate":            &c.DeliveryRate,
		"idle_expiry":              &c.IdleExpiry,
		"prefetch":                 &c.Prefetch,
		"retention_from":           enum{(*uint8)(&c.RetentionFrom), []string{"send", "arrival"}},
		"max_message_size":         &c.MaxMessageBytes,
		"max_messages":             &c.MaxMessages,
		"max_size":                 &c.MaxBytes,
		"overflow":                 enum{(*uint8)(&c.Overflow), []string{"reject", "drop-oldest", "close"}},
		"content_dedup":            &c.ContentDedup,
		"dedup_scope":              enum{(*uint8)(&c.DedupScope), []string{"queue", "group"}},
		"delivery_records":         enum{(*uint8)(&c.DeliveryRecords), []string{"async", "sync"}},
		"copy_to":                  &c.Forwarding.CopyTo,
		"forward_to":               &c.Forwarding.ForwardTo,
		"publish_topic":            &c.Forwarding.PublishTopic,
		"shards":                   (*configs.ShardSet)(&c.Shards),
		"dead_letter.queue":        &c.Redelivery.DeadLetterQueue,
		"dead_letter.max_receives": &c.Redelivery.MaxReceives,
		"dead_letter.expired":      &c.ExpiredToDLQ,
		"redelivery.delay":         &c.Redelivery.InitialDelay,
		"redelivery.multiplier":    &c.Redelivery.Multiplier,
		"redelivery.max_delay":     &c.Redelivery.MaxDelay,
		"redelivery.after_timeout": &c.Redelivery.AfterTimeout,
		"tags":                     &c.Tags,
		"sqs_attributes":           &c.Attributes,

		"dead_letter.persistent_only": &c.Redelivery.PersistentOnly,
	}
}

// Declared returns the settings that q specifies.
func Declared(q configs.Queue) Settings {
	s := Settings{}
	for _, f := range queueFields() {
		if value, ok := f.ValueOf(q); ok {
			s[f.Key] = value
		}
	}
	return s
}

// Queue returns a declaration that specifies the settings in s. It is the inverse of [Declared].
func (s Settings) Queue() (q configs.Queue) {
	for _, f := range queueFields() {
		if value, ok := s[f.Key]; ok {
			f.SetIn(&q, value)
		}
	}
	return q
}

// Of returns all settings of c.
func Of(c settings.QueueConfig) Settings {
	s := Settings{"fifo": c.Kind == settings.KindFIFO, "priority": c.Kind == settings.KindPriority}
	for key, field := range engineFields(&c) {
		switch e, isEnum := field.(enum); {
		case !isEnum:
			s[key] = reflect.ValueOf(field).Elem().Interface()
		case int(*e.value) < len(e.names):
			s[key] = e.names[*e.value]
		default: // an unknown enum value, stored by a newer version of the broker
			s[key] = fmt.Sprint(*e.value)
		}
	}
	return s
}

// NewConfig returns the configuration of a new queue: the defaults for its kind, overridden by s. The name
// must end in .fifo if and only if the queue is FIFO, because SQS clients rely on that suffix.
func (s Settings) NewConfig(name string, setAttributes AttributeSetter) (settings.QueueConfig, error) {
	return s.NewConfigWithDefaults(name, nil, setAttributes)
}

// NewConfigWithDefaults is like NewConfig, but first replaces some of the defaults. Policies can override those values.
func (s Settings) NewConfigWithDefaults(
	name string, defaults Settings, setAttributes AttributeSetter,
) (settings.QueueConfig, error) {
	c := settings.UnlimitedQueueConfig(settings.KindStandard)
	switch isFIFO := (configs.Queue{Name: name}).IsFIFO(); {
	case !isFIFO && s["fifo"] == true:
		return c, invalid("FIFO queue names must end in .fifo")
	case isFIFO && s["fifo"] == false:
		return c, invalid("only FIFO queue names may end in .fifo")
	case isFIFO && s["priority"] == true:
		return c, invalid("priority cannot be set on a FIFO queue")
	case isFIFO:
		c = settings.UnlimitedQueueConfig(settings.KindFIFO)
	case s["priority"] == true:
		c = settings.UnlimitedQueueConfig(settings.KindPriority)
	}
	if err := defaults.apply(&c, setAttributes); err != nil {
		return c, err
	}
	c.SaveDefaults()
	err := s.apply(&c, setAttributes) // an overflow among the defaults has been stated too
	return c, err
}

// Apply copies the settings to c and marks them as explicit. Maps and lists are replaced, not merged. After an error,
// c may be partly updated.
//
// Apply does not check that values are within their limits. The engine does that when it stores c.
// It does refuse to give a durable subscription a limit without an overflow.
func (s Settings) Apply(c *settings.QueueConfig, setAttributes AttributeSetter) error {
	old := *c
	if err := s.apply(c, setAttributes); err != nil {
		return err
	}
	return checkOwnOverflow(&old, c)
}

func (s Settings) apply(c *settings.QueueConfig, setAttributes AttributeSetter) error {
	old := *c
	fields := engineFields(c)
	unsetKeys, _ := s[UnsetKey].([]string)
	for _, key := range unsetKeys {
		if err := unset(c, key); err != nil {
			return err
		}
	}
	for _, key := range slices.Sorted(maps.Keys(s)) {
		if key == UnsetKey {
			continue
		}
		c.SetExplicit(storedKey(key))
		switch field := fields[key].(type) {
		case nil: // the key is "fifo" or "priority"; these have no entry in engineFields
			if s[key] != Of(old)[key] {
				return invalid("%s cannot be changed after the queue is created", key)
			}
		case enum:
			i := slices.Index(field.names, s[key].(string))
			if i < 0 {
				return invalid("invalid %s %q: use one of %s", key, s[key], strings.Join(field.names, ", "))
			}
			*field.value = uint8(i)
		default:
			reflect.ValueOf(field).Elem().Set(reflect.ValueOf(s[key]))
		}
	}
	// Validate the attributes only if this update changes them. A frontend may have stored attributes that fail this
	// validation, and they must not block an update of unrelated settings.
	if setAttributes == nil || maps.Equal(c.Attributes, old.Attributes) {
		return nil
	}
	return setAttributes(c, c.Attributes)
}

// Differences lists how a queue's current configuration (have) differs from the requested one (want).
//
// Only the settings present in s are compared. Their requested values are read from want, not from s, because want
// holds the SQS attributes in the same normalized form as have.
func (s Settings) Differences(have, want settings.QueueConfig) (out []string) {
	for _, c := range s.Changes(have, want) {
		out = append(out, fmt.Sprintf("%s is %s, not %s", c.Key, c.Old, c.New))
	}
	return out
}

// A Change holds two different values of a setting, formatted for display.
type Change struct{ Key, Old, New string }

// Changes is like [Settings.Differences], but returns the parts of each difference.
func (s Settings) Changes(have, want settings.QueueConfig) []Change {
	wanted := Of(want)
	maps.DeleteFunc(wanted, func(key string, _ any) bool { return s[key] == nil })
	return changes(Of(have), wanted)
}

// emptyText stands for an empty value in Change.New.
const emptyText = "empty"

// changes compares the settings that are present in want.
func changes(have, want Settings) (out []Change) {
	for _, f := range queueFields() {
		if want[f.Key] == nil {
			continue
		}
		if a, b := f.Format(have[f.Key]), f.Format(want[f.Key]); a != b {
			out = append(out, Change{f.Key, cmp.Or(a, "not set"), cmp.Or(b, emptyText)})
		}
	}
	return out
}

func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %s", core.ErrInvalidConfig, fmt.Sprintf(format, args...))
}
