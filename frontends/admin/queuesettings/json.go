package queuesettings

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/leasemq/broker/configs"
)

// MarshalJSON encodes s in the same form as the configuration file. For example, "dead_letter.queue" becomes a nested
// object, and a duration becomes a string such as "30s".
func (s Settings) MarshalJSON() ([]byte, error) {
	out := map[string]any{}
	if keys, ok := s[UnsetKey]; ok {
		out[UnsetKey] = keys
	}
	for _, f := range queueFields() {
		value, ok := s[f.Key]
		if !ok {
			continue
		}
		switch f.Kind {
		case "duration", "size":
			value = f.Format(value)
		case "integer", "string":
			if f.Unlimited && reflect.ValueOf(value).IsZero() {
				value = f.Format(value)
			}
		case "shards":
			value = value.(configs.ShardSet).Value()
		}
		switch section, name, nested := strings.Cut(f.Key, "."); {
		case !nested:
			out[f.Key] = value
		case out[section] == nil:
			out[section] = map[string]any{name: value}
		default:
			out[section].(map[string]any)[name] = value
		}
	}
	return json.Marshal(out, json.Deterministic(true))
}

// UnmarshalJSON reads settings, and treats null as omitted. It ignores unknown keys, so that a client can
// read the responses of a newer broker.
func (s *Settings) UnmarshalJSON(b []byte) error {
	*s = Settings{}
	_, err := s.decode(b)
	return err
}

// ParseRequest decodes the queue settings in an API request. Unlike UnmarshalJSON, it rejects unknown keys. It also
// accepts UnsetKey.
func ParseRequest(b []byte) (Settings, error) {
	s := Settings{}
	rest, err := s.decode(b)
	if err != nil {
		return nil, err
	}
	if raw, ok := rest[UnsetKey]; ok {
		if s[UnsetKey], err = decodeAs[[]string](raw, "an array of setting names"); err != nil {
			return nil, fmt.Errorf("%s: %w", UnsetKey, err)
		}
		delete(rest, UnsetKey)
	}
	if len(rest) > 0 {
		key := slices.Min(slices.Collect(maps.Keys(rest)))
		return nil, fmt.Errorf("unknown queue setting %.100q", key)
	}
	// A limit that outlived its dead-letter queue would discard messages.
	unsetKeys, _ := s[UnsetKey].([]string)
	limit := "dead_letter.max_receives"
	if s["dead_letter.queue"] == "" && s[limit] == nil && !slices.Contains(unsetKeys, limit) {
		s[limit] = 0
	}
	return s, s.check()
}

// CheckPolicySettings validates the JSON form of a policy's settings. A policy cannot unset a setting, nor make it empty.
func CheckPolicySettings(b []byte) error {
	s, err := ParseRequest(b)
	if err != nil {
		return err
	}
	kept := Declared(s.Queue())
	for _, key := range slices.Sorted(maps.Keys(s)) {
		if kept[key] == nil {
			return fmt.Errorf("%s: a policy cannot clear a setting; leave it out", key)
		}
	}
	return nil
}

// check rejects a value that the configuration file would reject, and a setting that is both set and listed under
// UnsetKey.
func (s Settings) check() error {
	for _, f := range queueFields() {
		if value, ok := s[f.Key]; ok {
			if err := configs.CheckQueueSetting(f, value); err != nil {
				return invalid("%s: %v", f.Key, err)
			}
		}
	}
	unsetKeys, _ := s[UnsetKey].([]string)
	for _, key := range unsetKeys {
		if s[key] != nil {
			return invalid("%s is both set and unset", key)
		}
	}
	return nil
}

// decode adds the settings in a JSON object to s. It returns the members of the object that it did not recognize.
func (s Settings) decode(b []byte) (map[string]jsontext.Value, error) {
	fields := queueFields()
	members, err := flatten(b, fields)
	if err != nil {
		return nil, err
	}
	for _, f := range fields {
		raw, ok := members[f.Key]
		delete(members, f.Key)
		if !ok || raw.Kind() == 'n' {
			continue
		}
		if s[f.Key], err = decodeValue(f, raw); err != nil {
			return nil, fmt.Errorf("%s: %w", f.Key, err)
		}
	}
	return members, nil
}

// flatten returns the members of a JSON object. The members of a nested section get dotted keys, such as
// "dead_letter.queue".
func flatten(b []byte, fields []configs.Field) (members map[string]jsontext.Value, _ error) {
	if len(b) > 0 && json.Unmarshal(b, &members) != nil {
		return nil, errors.New("settings: expected an object")
	}
	for _, f := range fields {
		section, _, nested := strings.Cut(f.Key, ".")
		if !nested || members[section] == nil {
			continue
		}
		var children map[string]jsontext.Value
		if json.Unmarshal(members[section], &children) != nil {
			return nil, fmt.Errorf("%s: expected an object", section)
		}
		delete(members, section)
		for name, raw := range children {
			if members[section+"."+name] != nil {
				return nil, fmt.Errorf("%s.%s: set twice", section, name)
			}
			members[section+"."+name] = raw
		}
	}
	return members, nil
}

func decodeValue(f configs.Field, raw jsontext.Value) (any, error) {
	switch f.Kind {
	case "list":
		return decodeAs[[]string](raw, "an array of strings")
	case "map":
		return decodeAs[map[string]string](raw, "an object with string values")
	case "string":
		if !f.Unlimited {
			return decodeAs[string](raw, "a string")
		}
	case "shards":
		return decodeShards(raw)
	}
	var text string
	if json.Unmarshal(raw, &text) != nil {
		text = string(raw) // an unquoted value, such as a number
	}
	return f.Parse(text)
}

// decodeShards accepts an array or the text form of a ShardSet. It rejects a single number, which could be meant as a
// count.
func decodeShards(raw jsontext.Value) (s configs.ShardSet, err error) {
	const expected = `"all" or an array of shard numbers`
	if raw.Kind() == '"' {
		return decodeAs[configs.ShardSet](raw, expected)
	}
	if s.List, err = decodeAs[[]int](raw, expected); err != nil {
		return s, err
	}
	text, _ := s.MarshalText()  // cannot fail
	err = s.UnmarshalText(text) // sorts and validates the list
	return s, err
}

func decodeAs[T any](raw jsontext.Value, expected string) (value T, err error) {
	if json.Unmarshal(raw, &value) != nil {
		err = errors.New("expected " + expected)
	}
	return value, err
}
