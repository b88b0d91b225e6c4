package queuesettings

import (
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/settings"
)

// The settings of a dead-letter queue that are valid and safe only together.
const (
	KeyDeadLetterQueue = "dead_letter.queue"
	KeyMaxReceives     = "dead_letter.max_receives"
)

// Parts returns the values that a declaration can add and take back one by one, formatted for display. Each tag and SQS
// attribute is a part of its own, such as "tags.team". The settings that decide where and how a queue stores its messages
// are omitted, because they are never taken back.
func (s Settings) Parts() map[string]string {
	parts := map[string]string{}
	for _, f := range queueFields() {
		switch value := s[f.Key].(type) {
		case nil:
		case map[string]string:
			for name, text := range value {
				parts[f.Key+"."+name] = text
			}
		default:
			if !Fixed(f.Key, true) {
				parts[f.Key] = f.Format(value)
			}
		}
	}
	return parts
}

// Texts returns the settings formatted for display.
func (s Settings) Texts() map[string]string {
	texts := map[string]string{}
	for _, c := range changes(nil, s) {
		texts[c.Key] = c.New
	}
	return texts
}

// Stated returns the declared settings in the form in which a queue stores them.
func (d *Declaration) Stated() Settings { return d.For(settings.QueueConfig{}) }

// Without returns a copy of d that lacks one setting.
func (d *Declaration) Without(key string) *Declaration {
	less := &Declaration{d.Config.Clone(), maps.Clone(d.stated)}
	delete(less.stated, key)
	_ = unset(&less.Config, key) // fails only for a setting that cannot be changed
	return less
}

// An Update is what one version of the configuration does to an existing queue.
type Update struct {
	Declared *Declaration // nil if the queue is no longer declared
	Undo     []string     // the parts that are no longer declared; see Settings.Parts
}

// Patch returns the settings that make the update to a queue. It omits those that cannot be changed.
func (u Update) Patch(c settings.QueueConfig) Settings {
	stated := Settings{}
	if u.Declared != nil {
		stated = u.Declared.For(c)
	}
	patch := maps.Clone(stated)
	maps.DeleteFunc(patch, func(key string, _ any) bool { return Fixed(key, c.Kind == settings.KindFIFO) })
	if len(u.Undo) == 0 {
		return patch
	}

	own := Own(c)
	var unset []string
	for _, part := range u.Undo {
		key, name, _ := strings.Cut(part, ".")
		if key != "tags" && key != "sqs_attributes" {
			unset = append(unset, part)
			continue
		}
		if patch[key] == nil {
			patch[key] = own[key]
		}
		entries, _ := patch[key].(map[string]string)
		entries = maps.Clone(entries)
		delete(entries, name)
		patch[key] = entries
		if len(entries) == 0 && stated[key] == nil {
			delete(patch, key)
			unset = append(unset, key)
		}
	}
	// A queue keeps the dead-letter queue of a removed policy, but only for the sake of its limit.
	if slices.Contains(unset, KeyMaxReceives) && stated[KeyDeadLetterQueue] == nil {
		unset = append(unset, KeyDeadLetterQueue)
	}
	patch[UnsetKey] = unset
	return patch
}

// Apply makes the update to a queue's settings.
func (u Update) Apply(c *settings.QueueConfig) error { return u.Patch(*c).Apply(c, nil) }

// Predict returns the settings that are in effect after the update, given those that are in effect now. The policies may
// be nil.
func (u Update) Predict(name string, c settings.QueueConfig, policies settings.Policies) settings.QueueConfig {
	own := Own(c)
	c = c.Clone()
	for _, inherited := range c.Inherited {
		_ = unset(&c, inherited.Key) // fails for a single SQS attribute, but the list also has the whole setting
	}
	c.Inherited = nil
	_ = own.Apply(&c, nil) // the queue has these values already
	_ = u.Apply(&c)        // the declaration has been validated
	if policies != nil {
		policies.Apply(settings.PolicyTarget{Name: name, NoDeadLetter: c.ForDeadLetters}, &c)
	}
	return c
}

// Concerns reports whether the update states or undoes a setting.
func (u Update) Concerns(key string) bool {
	undoes := slices.ContainsFunc(u.Undo, func(part string) bool { return strings.HasPrefix(part+".", key+".") })
	return undoes || (u.Declared != nil && u.Declared.stated[key] != nil)
}

// Compare lists the settings in which two configurations differ.
func Compare(before, after settings.QueueConfig) []Change {
	all := changes(Of(before), Of(after))
	for i, c := range all {
		if c.New == emptyText {
			all[i].New = "not set" // "empty" could be a queue's name
		}
	}
	return all
}
