package configs

import (
	"encoding"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"
)

// EnvPrefix is the prefix of every environment variable that sets a key.
const EnvPrefix = "BROKER_"

// Values of Field.Kind.
const (
	kindString   = "string"
	kindBool     = "bool"
	kindInteger  = "integer"
	kindNumber   = "number"
	kindDuration = "duration"
	kindSize     = "size"
	kindList     = "list"
	kindMap      = "map"
	kindShards   = "shards" // a ShardSet
	// kindObject is a struct that is reached through a list, map or pointer. An environment variable or --set can
	// replace the whole value, but cannot set one of the struct's fields.
	kindObject = "object"
	kindQueues = "queues" // the "queues" key: a mapping in YAML, but a slice in Go to preserve the order
)

// Field describes one configuration key.
type Field struct {
	Key       string   // such as "storage.sync"
	Section   string   // name of the plugin that declares the key; empty for the node's own keys
	Env       string   // environment variable, such as "BROKER_STORAGE_SYNC"; empty for the fields of a kindObject
	Flag      string   // flag name without the leading dashes; empty if there is no flag
	Kind      string   // string, bool, integer, number, duration, size, list, map, shards, object or queues
	OneOf     []string // allowed values; the default is always allowed; empty allows any value
	Address   string   // "plain" or "tls" if the value is a listener address; otherwise empty
	OptIn     string   // address to use if "frontends" names the plugin and no address is set; usually empty
	Reload    bool     // whether a change takes effect on SIGHUP
	Unlimited bool     // whether this is a limit that 0 turns off, written "unlimited"; the tag is zero:"unlimited"
	Hidden    bool     // whether the key is internal, and so has no flag and is left out of the reference
	Doc       string
	Default   string // default value, in environment variable syntax

	typ   reflect.Type // Go type of the value, with any pointer removed
	index []int        // locates the field in its struct; see reflect.Value.FieldByIndex
	// fileIndex is set for a secret that can be read from a file. It locates the struct field that holds the file's
	// path, such as "password_file" for the secret "password".
	fileIndex []int
	min, max  reflect.Value // inclusive bounds; the zero Value means unbounded
	required  bool
	path      bool    // the tag path:"true" marks a path whose key does not end in file or dir
	rate      bool    // the tag unit:"rate" marks a text such as 50/s
	secret    bool    // the value is or contains a Secret
	elem      *Field  // describes the elements, if the value is a list or map
	fields    []Field // describes the struct's fields, if Kind is kindObject
}

// Help returns Doc followed by the allowed range, if there is one. It leaves out bounds that no sensible value reaches.
func (f Field) Help() string {
	huge, isAmount := map[string]int64{kindInteger: 1e6, kindSize: 1 << 40}[f.Kind]
	if isAmount && f.max.CanInt() && f.max.Int() >= huge {
		f.max = reflect.Value{}
	}
	if isAmount && !f.max.IsValid() && f.min.CanInt() && f.min.Int() <= 1 {
		return f.Doc
	}
	if bounds := f.bounds(); bounds != "" && f.Kind != kindString {
		return strings.TrimSpace(f.Doc + " Must be " + bounds + ".")
	}
	return f.Doc
}

// Children lists the settings nested in f, if f is a struct. If f is a list or map of structs, it lists the settings of
// one element.
func (f Field) Children() []Field {
	if f.elem != nil {
		return f.elem.Children()
	}
	return f.fields
}

// name returns the last component of the key.
func (f Field) name() string { return f.Key[strings.LastIndexByte(f.Key, '.')+1:] }

func (f Field) isScalar() bool { return f.elem == nil && f.Kind != kindObject }

// isFlat reports whether the value can be written without YAML, as a scalar or a comma-separated list.
func (f Field) isFlat() bool {
	scalarList := f.Kind == kindList && f.elem.isScalar()
	return f.isScalar() || scalarList
}

func findField(fields []Field, key string) (Field, bool) {
	if i := slices.IndexFunc(fields, func(f Field) bool { return f.Key == key }); i >= 0 {
		return fields[i], true
	}
	return Field{}, false
}

func fieldKeys(fields []Field) (keys []string) {
	for _, f := range fields {
		keys = append(keys, f.Key)
	}
	return keys
}

func hasSection(fields []Field, name string) bool {
	return slices.ContainsFunc(fields, func(f Field) bool { return isBelow(f.Key, name) })
}

func isBelow(key, section string) bool {
	rest, ok := strings.CutPrefix(key, section)
	return ok && strings.HasPrefix(rest, ".")
}

// validName reports whether s is a lowercase letter followed by lowercase letters, digits and separators.
func validName(s, separator string) bool {
	return s != "" && s[0] >= 'a' && strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789"+separator) == ""
}

// describe lists the configuration keys that a settings struct declares. The section argument is the plugin's name, or
// "" for the node's own Config.
func describe(section string, defaults reflect.Value) ([]Field, error) {
	d := describer{section: section}
	fields := d.fields(defaults.Type(), strings.TrimPrefix(section+".", "."), nil)
	for i := range fields {
		f := &fields[i]
		f.Env = envName(f.Key)
		f.Default = f.text(defaults.FieldByIndex(f.index))
		if f.Flag == "" && f.isFlat() && !f.secret && !f.Hidden {
			f.Flag = flagName(f.Key)
		}
	}
	return fields, errors.Join(d.errs...)
}

// envName returns the environment variable of a key.
func envName(key string) string {
	return EnvPrefix + strings.ToUpper(strings.ReplaceAll(key, ".", "_"))
}

// flagName returns the flag of a key that does not declare a shorter one.
func flagName(key string) string {
	return strings.ReplaceAll(strings.ReplaceAll(key, ".", "-"), "_", "-")
}

// describer uses reflection to build a Field for each configuration key that a struct declares. It skips invalid
// declarations and collects their errors.
type describer struct {
	section   string
	enclosing []reflect.Type // stack of the types that contain the current one, to detect recursive types
	errs      []error
}

// fields lists the keys of the struct t, flattening nested structs into dotted keys.
func (d *describer) fields(t reflect.Type, prefix string, index []int) (out []Field) {
	for sf := range t.Fields() {
		found, err := d.field(sf, prefix, slices.Concat(index, sf.Index))
		for _, f := range found {
			err = errors.Join(err, checkConflicts(f, out))
		}
		if err != nil {
			d.errs = append(d.errs, fmt.Errorf("field %s: %w", strings.TrimPrefix(t.Name()+"."+sf.Name, "."), err))
			continue
		}
		out = append(out, found...)
	}
	for i, f := range out {
		// The tag loadfile:"false" marks a secret whose file is read by its consumer instead of by Load.
		if f.secret && f.isScalar() && t.FieldByIndex(f.index[len(index):]).Tag.Get("loadfile") != "false" {
			file, ok := findField(out, f.Key+"_file")
			if ok && t.FieldByIndex(file.index[len(index):]).Type.Kind() == reflect.String {
				out[i].fileIndex = file.index
			}
		}
	}
	return out
}

// field lists the configuration keys that one struct field declares. A nested struct can declare several.
func (d *describer) field(sf reflect.StructField, prefix string, index []int) ([]Field, error) {
	name, options, _ := strings.Cut(sf.Tag.Get("yaml"), ",")
	isStruct := sf.Type.Kind() == reflect.Struct && !isTextType(sf.Type)
	if sf.Tag.Get("root") == "true" {
		prefix = ""
	}
	switch {
	case isStruct && strings.Contains(options, "inline") && (sf.IsExported() || sf.Anonymous):
		return d.fields(sf.Type, prefix, index), nil
	case name == "-", name == "" && !sf.IsExported():
		return nil, nil
	case !sf.IsExported():
		return nil, errors.New("a field with a yaml tag must be exported")
	case !validName(name, "_"):
		return nil, errors.New(`needs a yaml tag of lowercase letters, digits and underscores, or yaml:"-"`)
	case isStruct:
		return d.fields(sf.Type, prefix+name+".", index), nil
	}
	f, err := d.value(sf.Type, sf.Tag)
	if err != nil {
		return nil, err
	}
	f.Key = prefix + name
	f.index = index
	f.Flag = sf.Tag.Get("flag")
	f.Doc = sf.Tag.Get("doc")
	f.required = sf.Tag.Get("required") == "true"
	f.path = sf.Tag.Get("path") == "true"
	f.Hidden = sf.Tag.Get("hidden") == "true"
	f.Reload = sf.Tag.Get("reload") == "true"
	if f.OptIn = sf.Tag.Get("optin"); f.OptIn != "" && f.Address == "" {
		return nil, errors.New("the optin tag requires an address tag")
	}
	// Validate the flag. A plugin must not declare a flag for a secret, because other users of the machine can see
	// command lines. The node's own secrets may have flags, because the database URL is treated as a secret but often
	// contains no password.
	pluginSecret := f.secret && d.section != ""
	if f.Flag != "" && (pluginSecret || !f.isFlat() || !validName(f.Flag, "-")) {
		return nil, fmt.Errorf("invalid flag %q: use lowercase letters, digits and hyphens; "+
			"secrets and structured values have no flags", f.Flag)
	}
	return []Field{f}, nil
}

// value returns a Field that describes values of type t. It is used for struct fields and for the elements of lists and
// maps.
func (d *describer) value(t reflect.Type, tag reflect.StructTag) (Field, error) {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	f := Field{Section: d.section, Kind: kindOf(t), typ: t, secret: t == reflect.TypeFor[Secret]()}
	if slices.Contains(d.enclosing, t) {
		return f, fmt.Errorf("unsupported recursive type %s", t)
	}
	d.enclosing = append(d.enclosing, t)
	defer func() { d.enclosing = d.enclosing[:len(d.enclosing)-1] }()
	switch f.Kind {
	case "":
		return f, fmt.Errorf("unsupported type %s", t)
	case kindList, kindMap:
		if d.section == "" && t == reflect.TypeFor[[]Queue]() {
			f.Kind = kindQueues
		}
		elem, err := d.value(t.Elem(), tag)
		f.elem = &elem
		f.secret = elem.secret
		return f, err
	case kindObject:
		f.fields = d.fields(t, "", nil)
		f.secret = slices.ContainsFunc(f.fields, func(f Field) bool { return f.secret })
	}
	err := f.parseConstraints(tag)
	return f, err
}

// parseConstraints reads the tags that restrict a value.
func (f *Field) parseConstraints(tag reflect.StructTag) error {
	for _, name := range []string{"unit", "address", "min", "max", "zero", "oneof"} {
		var err error
		isNumeric := slices.Contains([]string{kindInteger, kindNumber, kindDuration, kindSize}, f.Kind)
		switch text := tag.Get(name); {
		case text == "":
		case name == "unit" && text == "rate" && f.Kind == kindString:
			f.rate = true
		case name == "unit" && text == "bytes" && f.Kind == kindInteger:
			f.Kind = kindSize
		case name == "address" && (text == "plain" || text == "tls") && f.Kind == kindString:
			f.Address = text
		case name == "min" && isNumeric:
			f.min = reflect.New(f.typ).Elem()
			err = f.parse(f.min, text)
		case name == "max" && isNumeric:
			f.max = reflect.New(f.typ).Elem()
			err = f.parse(f.max, text)
		case name == "zero" && text == unlimited && (isNumeric || f.Kind == kindString):
			f.Unlimited = true
		case name == "oneof" && f.isScalar() && !f.secret:
			f.OneOf = strings.Split(text, "|")
		default:
			err = fmt.Errorf("%q is not valid for type %s", text, f.typ)
		}
		if err != nil {
			return fmt.Errorf("%s tag: %w", name, err)
		}
	}
	return nil
}

// kindOf returns the Field.Kind for t, or "" if t is unsupported.
func kindOf(t reflect.Type) string {
	switch zero := reflect.Zero(t); {
	case t == reflect.TypeFor[ShardSet]():
		return kindShards
	case t.Kind() == reflect.String || isTextType(t):
		return kindString
	case t == reflect.TypeFor[time.Duration]():
		return kindDuration
	case t.Kind() == reflect.Bool:
		return kindBool
	case zero.CanInt() || zero.CanUint():
		return kindInteger
	case zero.CanFloat():
		return kindNumber
	case t.Kind() == reflect.Slice:
		return kindList
	case t.Kind() == reflect.Map && t.Key().Kind() == reflect.String:
		return kindMap
	case t.Kind() == reflect.Struct:
		return kindObject
	}
	return ""
}

// textValue is a type with its own text form, such as netip.Prefix or slog.Level.
type textValue interface {
	encoding.TextMarshaler
	encoding.TextUnmarshaler
}

func isTextType(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(reflect.TypeFor[textValue]())
}
