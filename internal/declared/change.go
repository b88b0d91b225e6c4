package declared

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Action is the kind of a Change.
type Action string

// The values of Action.
const (
	Created Action = "created"
	Changed Action = "changed"
	Removed Action = "removed"
	// Kept describes an entry that has left the configuration, but stays because a command has changed it.
	Kept Action = "kept"
)

// Change describes a change for an operator. It must not contain a secret.
type Change struct {
	Action  Action
	Subject string // such as "queue orders"
	Queue   string // set if the subject is a queue, for the log
	Setting string // empty if the change concerns the whole subject
	// Old and New are the values of the setting, or a summary of all settings. Either may be empty.
	Old, New string
}

// Name returns the subject and the setting.
func (c Change) Name() string {
	if c.Setting == "" {
		return c.Subject
	}
	return c.Setting + " of " + c.Subject
}

// Describe returns a line such as "queue a: delay changed from 1s to 2s", or what would happen in a dry run.
func (c Change) Describe(dryRun bool) string {
	verb := string(c.Action)
	if dryRun && c.Action == Changed {
		verb = "would change"
	} else if dryRun {
		verb = "would be " + verb
	}
	text := c.Subject + ": " + strings.TrimSpace(c.Setting+" "+verb)
	switch {
	case c.Action == Changed:
		return fmt.Sprintf("%s from %s to %s", text, cmp.Or(c.Old, "not set"), cmp.Or(c.New, "not set"))
	case c.Action == Kept:
		return text + ", because a command has changed it since it was declared"
	case c.New != "":
		return text + " with " + c.New
	case c.Old != "":
		return text + "; it had " + c.Old
	}
	return text
}

// Summary lists settings on one line, such as "delay: 1s, retention: 4d". It omits those without a value.
func Summary(settings map[string]string) string {
	var items []string
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		if value := settings[key]; value != "" {
			items = append(items, key+": "+value)
		}
	}
	return strings.Join(items, ", ")
}

// Compare returns a change for each setting of a subject that differs.
func Compare(subject string, before, after map[string]string) (changes []Change) {
	all := maps.Collect(maps.All(before))
	maps.Copy(all, after)
	for _, key := range slices.Sorted(maps.Keys(all)) {
		old, had := before[key]
		next, has := after[key]
		if old != next || had != has {
			changes = append(changes, Change{Action: Changed, Subject: subject, Setting: key, Old: old, New: next})
		}
	}
	return changes
}
