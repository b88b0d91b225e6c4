package configs

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// Section is the part of a plugin that declares its settings. The Config method returns a pointer to a struct that
// holds the defaults, or nil if there are no settings. The Name method gives the prefix of the struct's keys. For
// example, a plugin named "sqs" has keys such as "sqs.region".
//
// A field of the struct may have any of these types:
//   - a string, bool, integer, float, [time.Duration], [Secret] or [SecretURL]
//   - a type that implements both [encoding.TextMarshaler] and [encoding.TextUnmarshaler]
//   - a struct
//   - a pointer, slice or string-keyed map of the types above
//
// If a field has the type []string, a list item such as "a,b" is split into two items at the comma. To allow commas in
// items, declare the field as a slice of a named string type.
//
// Fields accept these struct tags:
//
//	yaml:"name"            the key; required on exported fields. "-" skips a field, ",inline" embeds a struct
//	doc:"Text."            description for the help, the schema and the reference
//	flag:"name"            flag name, instead of section-key
//	oneof:"a|b"            values allowed besides the default
//	unit:"bytes"           an integer that accepts sizes such as 4MiB
//	min:"1KiB" max:"1MiB"  inclusive bounds of a number, size or duration
//	zero:"unlimited"       a limit that 0 turns off; it accepts and shows "unlimited"
//	required:"true"        the zero value is an error
//	address:"plain"        a listener address; "tls" if the listener needs the node's certificate
//	optin:":61616"         default of an empty address, used only if "frontends" names the plugin and it has no address
//	hidden:"true"          an internal key: it has no flag, and "config show" prints it only if it is set
//	root:"true"            the key is at the top level instead of in the section
//	reload:"true"          the plugin applies the key on SIGHUP; changing any other key logs a restart warning
//
// If a key with the reload tag ends in "_file", or contains such a key, the node also reloads the plugin when that file
// changes.
//
// On a slice or map, the tags "oneof", "unit", "min", "max" and "address" apply to each element.
//
// For checks that tags cannot express, give the struct this method:
//
//	Validate() error
//
// The method should combine its errors with [errors.Join]. Each error has the form "section.key: problem".
type Section interface {
	Name() string
	Config() any
}

// section holds one plugin's settings.
type section struct {
	name   string
	value  any // pointer to the settings struct
	fields []Field
	err    error // problems with the struct's declaration
}

// With returns a deep copy of c with the given plugin sections added. Each added section starts with the plugin's
// defaults. If c already has a section with the same name, that section keeps its current values.
func (c Config) With(sections ...Section) Config {
	out := c
	out.sections = slices.Clone(c.sections)
	for _, s := range sections {
		if s.Config() != nil && c.Section(s.Name()) == nil {
			out.sections = append(out.sections, newSection(s.Name(), s.Config()))
			out.fields = nil
		}
	}
	out.fields, out.fieldsErr = out.mergeFields()
	for i, s := range out.sections {
		if s.value != nil {
			out.sections[i].value = shallowCopy(reflect.ValueOf(s.value)).Interface()
		}
	}
	out.walk(walker{writes: true, visit: func(_ Field, _ string, v, _ reflect.Value) { v.Set(shallowCopy(v)) }})
	return out
}

func newSection(name string, defaults any) section {
	v := reflect.ValueOf(defaults)
	if v.Kind() != reflect.Pointer || v.Elem().Kind() != reflect.Struct {
		return section{
			name: name,
			err:  fmt.Errorf("the Config method must return a non-nil pointer to a struct, not %T", defaults),
		}
	}
	if !validName(name, "_") {
		return section{
			name: name,
			err:  errors.New("the name must consist of lowercase letters, digits and underscores"),
		}
	}
	fields, err := describe(name, v.Elem())
	return section{name, defaults, fields, err}
}

// Section returns a pointer to the named plugin's settings, or nil.
//
// Assigning one Config to another copies only this pointer. Use [Config.With] to get an independent copy.
func (c Config) Section(name string) any {
	for _, s := range c.sections {
		if s.name == name {
			return s.value
		}
	}
	return nil
}

// Fields lists the built-in keys and the keys of every plugin section. It omits plugin keys that are declared
// incorrectly; [Config.CheckSections] reports the errors.
func (c Config) Fields() []Field {
	fields, _ := c.mergeFields()
	return slices.Clone(fields)
}

// CheckSections reports mistakes in how plugins declare their settings:
//   - unsupported field types
//   - invalid struct tags
//   - conflicting keys, flags or environment variables
//
// [Load] and [Config.Check] call it.
func (c Config) CheckSections() error {
	_, err := c.mergeFields()
	return err
}

func (c Config) mergeFields() ([]Field, error) {
	if c.fields != nil {
		return c.fields, c.fieldsErr
	}
	fields, err := describe("", reflect.ValueOf(nodeDefaults()))
	errs := []error{err}
	// Insert the plugins' keys just before the keys of the admin section. The help and the documentation follow this
	// order, so the settings for client connections appear together.
	at := slices.IndexFunc(fields, func(f Field) bool { return f.Key == "admin.listen" })
	seen := map[string]bool{}
	for _, s := range c.sections {
		if seen[s.name] || hasSection(fields, s.name) {
			s.fields = nil
			s.err = errors.New("duplicate name: the configuration already has a section with this name")
		}
		seen[s.name] = true
		for _, f := range s.fields {
			if err := checkConflicts(f, fields); err != nil {
				s.err = errors.Join(s.err, err)
				continue
			}
			fields = slices.Insert(fields, at, f)
			at++
		}
		if s.err != nil {
			errs = append(errs, fmt.Errorf("plugin %q: %w", s.name, s.err))
		}
	}
	return fields, errors.Join(errs...)
}

func checkConflicts(f Field, others []Field) error {
	for _, other := range others {
		switch {
		case f.Key == other.Key || isBelow(f.Key, other.Key) || isBelow(other.Key, f.Key):
			return fmt.Errorf("key %s conflicts with key %s", f.Key, other.Key)
		case f.Env != "" && f.Env == other.Env:
			return fmt.Errorf("%s and %s both use the environment variable %s", f.Key, other.Key, f.Env)
		case f.Flag != "" && f.Flag == other.Flag:
			return fmt.Errorf("%s and %s both use the flag --%s", f.Key, other.Key, f.Flag)
		}
	}
	return nil
}

// Sections returns the plugin sections of c. Each section's Config method returns the values that c holds for that
// plugin, not the plugin's defaults.
func (c Config) Sections() (sections []Section) {
	for _, s := range c.sections {
		sections = append(sections, s)
	}
	return sections
}

// validate calls the settings struct's Validate method, if it has one. A panic in that method is returned as an error,
// so that a configuration reload cannot crash a running node.
func (s section) validate() (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("plugin %s: panic in Validate: %v", s.name, v)
		}
	}()
	if v, ok := s.value.(interface{ Validate() error }); ok {
		return v.Validate()
	}
	return nil
}

// Name implements [Section].
func (s section) Name() string { return s.name }

// Config implements [Section].
func (s section) Config() any { return s.value }
