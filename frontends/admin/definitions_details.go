package admin

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
)

// maxShownMessageChars keeps the messages of schedules from filling the preview of an import.
const maxShownMessageChars = 200

// rolesByPower lists the roles, from none to the most powerful.
var rolesByPower = []string{"", "monitor", "operator", "admin"}

// entryDetail describes the replacement of an entry, without secrets. Either entry can be a removed one.
func entryDetail(change string, old, next definitions.Entry) adminapi.ChangeDetail {
	d := adminapi.ChangeDetail{Change: change, Values: compareValues(entryValues(old), entryValues(next))}
	switch next.Kind {
	case definitions.KindUser:
		d.WidensAccess = old.Removed()
	case definitions.KindAccessKey:
		d.WidensAccess = !next.Removed() && len(d.Values) > 0 // the key is new, or has another user
	case definitions.KindRole:
		before := definitions.Decode[definitions.Role](old).Role
		after := definitions.Decode[definitions.Role](next).Role
		d.WidensAccess = slices.Index(rolesByPower, after) > slices.Index(rolesByPower, before)
	case definitions.KindPermission:
		d.Values, d.WidensAccess = comparePermissions(
			definitions.Decode[definitions.Permission](old), definitions.Decode[definitions.Permission](next))
	}
	return d
}

// entryValues returns the values of an entry that may be shown, by name.
func entryValues(e definitions.Entry) map[string]string {
	if e.Kind == definitions.KindQuota && !e.Removed() {
		q := apiQuota(e)
		q.Name = ""
		q.Source = nil
		return flatValues(definitions.Encode(q))
	}
	return flatValues(jsontext.Value(e.PublicValue()))
}

// comparePermissions lists the rules and members that only one side has, and reports whether that can widen access.
func comparePermissions(old, next definitions.Permission) (values []adminapi.ValueChange, widens bool) {
	for _, rule := range without(old.Rules, next.Rules) {
		values = append(values, adminapi.ValueChange{Name: "rule", Old: rule})
		widens = widens || access.Denies(rule)
	}
	for _, rule := range without(next.Rules, old.Rules) {
		values = append(values, adminapi.ValueChange{Name: "rule", New: rule})
		widens = widens || !access.Denies(rule)
	}
	denies := slices.ContainsFunc(old.Rules, access.Denies)
	for _, member := range without(old.Members, next.Members) {
		values = append(values, adminapi.ValueChange{Name: "member", Old: member})
		widens = widens || denies
	}
	for _, member := range without(next.Members, old.Members) {
		values = append(values, adminapi.ValueChange{Name: "member", New: member})
		widens = true // even a group without rules can have a role
	}
	if len(values) == 0 { // only the order differs
		values = compareValues(flatValues(definitions.Encode(old)), flatValues(definitions.Encode(next)))
	}
	return values, widens
}

// without returns the items of list that others lacks.
func without(list, others []string) []string {
	sorted := slices.Sorted(slices.Values(others))
	return slices.DeleteFunc(slices.Clone(list), func(item string) bool {
		_, found := slices.BinarySearch(sorted, item)
		return found
	})
}

// compareSettings lists the settings that a patch changes.
func compareSettings(patch adminapi.Settings, before, after settings.QueueConfig) (values []adminapi.ValueChange) {
	for _, c := range patch.Changes(before, after) {
		values = append(values, adminapi.ValueChange{Name: c.Key, Old: c.Old, New: c.New})
	}
	return values
}

// compareSchedules lists the values in which two schedules differ. For a new schedule, old is nil.
func compareSchedules(old, next *adminapi.ScheduleRequest) []adminapi.ValueChange {
	values := compareValues(flatValues(definitions.Encode(old)), flatValues(definitions.Encode(next)))
	for i, v := range values {
		values[i].Old = shorten(v.Old)
		values[i].New = shorten(v.New)
	}
	return values
}

func shorten(text string) string {
	start := fmt.Sprintf("%.*s", maxShownMessageChars, text)
	if start == text {
		return text
	}
	return fmt.Sprintf("%s... (%d bytes)", start, len(text))
}

// compareValues lists the values that differ, by name.
func compareValues(old, next map[string]string) (values []adminapi.ValueChange) {
	names := slices.AppendSeq(slices.Collect(maps.Keys(old)), maps.Keys(next))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if old[name] != next[name] {
			values = append(values, adminapi.ValueChange{Name: name, Old: old[name], New: next[name]})
		}
	}
	return values
}

// flatValues returns the members of a JSON object as text. A nested member has a name such as "dead_letter.queue".
func flatValues(object jsontext.Value) map[string]string {
	var members map[string]jsontext.Value
	if json.Unmarshal(object, &members) != nil {
		return nil // there is no value
	}
	values := map[string]string{}
	for name, member := range members {
		switch member.Kind() {
		case '{':
			for inner, text := range flatValues(member) {
				values[name+"."+inner] = text
			}
		case '"':
			text, _ := jsontext.AppendUnquote(nil, member) // valid, because it has been decoded
			values[name] = string(text)
		case '[':
			values[name] = strings.TrimPrefix(string(member), "[]")
		default:
			values[name] = string(member)
		}
	}
	return values
}

// addChange adds a change to the result of an import.
func addChange(out *adminapi.Imported, d adminapi.ChangeDetail) {
	out.Changes = append(out.Changes, d.Change)
	out.Details = append(out.Details, d)
}
