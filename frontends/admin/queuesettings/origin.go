package queuesettings

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/settings"
)

// UnsetKey is a special key in Settings. Its value is a []string of setting names. The queue loses its explicit values
// for those settings, so that policies and defaults apply again.
const UnsetKey = "unset"

// field identifies the struct field of settings.QueueConfig that holds a setting.
type field struct {
	key   string
	index []int // path to the struct field, for reflect.Value.FieldByIndex
}

// locateFields returns the position within settings.QueueConfig of each setting that engineFields lists. Unlike
// the pointers that engineFields returns, the positions are the same for every queue. locatedFields caches the result.
func locateFields() (fields []field) {
	c := new(settings.QueueConfig)
	keys := map[uintptr]string{}
	for key, pointer := range engineFields(c) {
		if e, ok := pointer.(enum); ok {
			pointer = e.value
		}
		keys[reflect.ValueOf(pointer).Pointer()] = key
	}
	var walk func(v reflect.Value, index []int)
	walk = func(v reflect.Value, index []int) {
		for sf, value := range v.Fields() {
			at := slices.Concat(index, sf.Index)
			if value.Kind() == reflect.Struct && sf.Type != reflect.TypeFor[settings.ShardSet]() {
				walk(value, at)
			} else if key, ok := keys[value.Addr().Pointer()]; ok {
				fields = append(fields, field{key, at})
			}
		}
	}
	walk(reflect.ValueOf(c).Elem(), nil)
	return fields
}

func (f field) in(c *settings.QueueConfig) reflect.Value {
	return reflect.ValueOf(c).Elem().FieldByIndex(f.index)
}

// storedKey returns the name under which settings.Provenance.Explicit, which is persisted, lists a setting.
func storedKey(key string) string {
	if key == "forward_to" {
		return "move_to"
	}
	return key
}

// attributeKey returns the name under which settings.Provenance.Inherited lists one SQS attribute.
func attributeKey(name string) string { return "sqs_attributes." + name }

// isExplicit reports whether the queue has its own value for the setting, which policies must not override. See
// [settings.Provenance] for the rule.
func (f field) isExplicit(c, defaults *settings.QueueConfig) bool {
	if slices.Contains(c.Explicit, storedKey(f.key)) {
		return true
	}
	if f.key == "shards" {
		return !c.Shards.Equal(defaults.Shards)
	}
	a := f.in(c)
	b := f.in(defaults)
	if a.Type().Comparable() {
		return !a.Equal(b)
	}
	return a.Len()+b.Len() > 0 && !reflect.DeepEqual(a.Interface(), b.Interface())
}

func defaultsOf(c *settings.QueueConfig) *settings.QueueConfig {
	switch {
	case c.Defaults != nil:
		return c.Defaults
	case c.Kind == settings.KindMemory:
		return c
	}
	return new(settings.DefaultQueueConfig(c.Kind))
}

// Origins tells where each of a queue's settings comes from: "explicit", "default" or "policy PATTERN".
func Origins(c settings.QueueConfig) map[string]string {
	origins := map[string]string{}
	defaults := defaultsOf(&c)
	add := func(key, policy string, explicit bool) {
		switch {
		case policy != "":
			origins[key] = "policy " + policy
		case explicit:
			origins[key] = "explicit"
		default:
			origins[key] = "default"
		}
	}
	for _, f := range locatedFields() {
		add(f.key, c.InheritedFrom(f.key), f.isExplicit(&c, defaults))
	}
	for key, kind := range map[string]settings.QueueKind{"fifo": settings.KindFIFO, "priority": settings.KindPriority} {
		if c.Kind == kind {
			add(key, c.KindPolicy, true)
		} else {
			add(key, "", slices.Contains(c.Explicit, key))
		}
	}
	return origins
}

// Own returns the settings that were set on the queue itself. Applying them to the queue changes nothing, and leaves
// the other settings to policies and defaults.
func Own(c settings.QueueConfig) Settings {
	s := Of(c)
	origins := Origins(c)
	maps.DeleteFunc(s, func(key string, _ any) bool { return origins[key] != "explicit" })
	if c.InheritedFrom("sqs_attributes") != "" {
		own := maps.Clone(c.Attributes)
		maps.DeleteFunc(own, func(name, _ string) bool { return c.InheritedFrom(attributeKey(name)) != "" })
		if len(own) > 0 {
			s["sqs_attributes"] = own
		}
	}
	return s
}

// Effective returns the settings that are in effect, whatever their origin. It omits those that have no value.
func Effective(c settings.QueueConfig) Settings {
	s := Of(c)
	maps.DeleteFunc(s, func(key string, value any) bool {
		switch value := value.(type) {
		case string:
			return value == ""
		case []string:
			return len(value) == 0
		case map[string]string:
			return len(value) == 0
		}
		if key == "prefetch" {
			return c.PrefetchLimit() == 0
		}
		return key == "shards" && c.Shards.IsZero()
	})
	return s
}

// Defaults returns those of a queue's effective settings that are defaults, except the ones that follow from its kind.
func (s Settings) Defaults(origins map[string]string) Settings {
	defaults := maps.Clone(s)
	maps.DeleteFunc(defaults, func(key string, _ any) bool {
		return origins[key] != "default" || key == "fifo" || key == "priority" || key == "delivery_records"
	})
	return defaults
}

// SpecialDefaults returns the defaults of c that differ from those of a queue that an operator creates.
func SpecialDefaults(c settings.QueueConfig) Settings {
	all := Of(*defaultsOf(&c))
	special := Settings{}
	for _, change := range changes(Of(settings.UnlimitedQueueConfig(c.Kind)), all) {
		if !Fixed(change.Key, false) {
			special[change.Key] = all[change.Key]
		}
	}
	return special
}

// NotOwnedBy returns the settings of s that c inherits, or for which it has another value.
func (s Settings) NotOwnedBy(c settings.QueueConfig) Settings {
	own := Own(c)
	rest := Settings{}
	own["fifo"] = c.Kind == settings.KindFIFO
	own["priority"] = c.Kind == settings.KindPriority
	for _, f := range queueFields() {
		if value := s[f.Key]; value != nil && (own[f.Key] == nil || f.Format(own[f.Key]) != f.Format(value)) {
			rest[f.Key] = value
		}
	}
	return rest
}

// unset restores the default of a setting, or of every setting in a section such as "dead_letter".
func unset(c *settings.QueueConfig, key string) error {
	fields := slices.DeleteFunc(locateFields(), func(f field) bool { return !strings.HasPrefix(f.key+".", key+".") })
	if len(fields) == 0 {
		return invalid("cannot unset %.100q: name a queue setting other than fifo and priority, such as max_messages",
			key)
	}
	for _, f := range fields {
		f.in(c).Set(f.in(defaultsOf(c)))
		c.Explicit = slices.DeleteFunc(slices.Clone(c.Explicit), func(k string) bool { return k == storedKey(f.key) })
	}
	return nil
}
