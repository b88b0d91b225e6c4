package configs

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/internal/deliveryrate"
)

// owner returns the struct that holds the setting f. That is c itself for a built-in setting, or the plugin's settings
// struct for a plugin setting.
func (f Field) owner(c *Config) reflect.Value {
	if f.Section == "" {
		return reflect.ValueOf(c).Elem()
	}
	return reflect.ValueOf(c.Section(f.Section)).Elem()
}

// The in method returns the value that c holds for this field.
func (f Field) in(c *Config) reflect.Value { return f.owner(c).FieldByIndex(f.index) }

// Text returns the value of the setting f in the configuration c, in the syntax of an environment variable. Secrets are
// hidden. If f is a plugin's setting, c must include that plugin's section.
func (f Field) Text(c Config) string { return f.text(f.in(&c)) }

// Differs reports whether the setting has different values in a and b. Comparing the results of [Field.Text] would miss
// a changed secret, because Text hides secrets.
func (f Field) Differs(a, b Config) bool {
	if f.Text(a) != f.Text(b) {
		return true
	}
	return f.holdsSecret(&a) && !reflect.DeepEqual(f.in(&a).Interface(), f.in(&b).Interface())
}

// Value returns the value that c has for this setting. The result is nil, a scalar, a []any or a [yaml.MapSlice].
// Secrets are hidden.
func (f Field) Value(c Config) any {
	if f.secretFile(f.owner(&c)) != "" {
		return nil
	}
	return f.export(f.in(&c))
}

// ValueOf returns the value that queue q has for this setting, with any pointer dereferenced. It returns false if q
// leaves the setting unspecified. The field f must come from [QueueFields].
func (f Field) ValueOf(q Queue) (any, bool) {
	v := reflect.ValueOf(q).FieldByIndex(f.index)
	if v.IsZero() {
		return nil, false
	}
	return reflect.Indirect(v).Interface(), true
}

// SetIn sets the queue setting f in q. The value has the type that [Field.ValueOf] returns.
func (f Field) SetIn(q *Queue, value any) {
	v := reflect.ValueOf(q).Elem().FieldByIndex(f.index)
	if v.Kind() == reflect.Pointer {
		v.Set(reflect.New(v.Type().Elem()))
	}
	reflect.Indirect(v).Set(reflect.ValueOf(value))
}

// Parse converts text to the Go type of the setting f. The setting must be a scalar or a list of scalars. Parse does
// not check the minimum and maximum.
func (f Field) Parse(text string) (any, error) {
	v := reflect.New(f.typ).Elem()
	err := f.parse(v, text)
	return v.Interface(), err
}

// Format formats a value of the setting f for display. It returns "" for nil.
func (f Field) Format(value any) string { return f.Readable(f.text(reflect.ValueOf(value))) }

func (f Field) text(v reflect.Value) string {
	switch v = reflect.Indirect(v); {
	case !v.IsValid(), f.elem != nil && v.Len() == 0:
		return ""
	case f.isScalar():
		return fmt.Sprint(f.exportScalar(v))
	case !f.isFlat():
		return flow(f.export(v))
	}
	var items []string
	for _, item := range v.Seq2() {
		items = append(items, f.elem.text(item))
	}
	return strings.Join(items, ",")
}

// export converts v to nil, a scalar, a []any or a yaml.MapSlice, for [Field.Value].
func (f Field) export(v reflect.Value) any { return f.exportWith(v, Field.exportScalar) }

// exportWith is like export, but converts scalars with the given function.
func (f Field) exportWith(v reflect.Value, convert func(Field, reflect.Value) any) any {
	out := yaml.MapSlice{}
	switch v = reflect.Indirect(v); {
	case !v.IsValid():
		return nil
	case f.Kind == kindShards:
		return v.Interface().(ShardSet).Value()
	case f.isScalar():
		return convert(f, v)
	case f.Kind == kindList:
		items := []any{}
		for _, item := range v.Seq2() {
			items = append(items, f.elem.exportWith(item, convert))
		}
		return items
	case f.Kind == kindQueues:
		for _, q := range v.Seq2() {
			out = append(out, yaml.MapItem{Key: q.Interface().(Queue).Name, Value: f.elem.exportWith(q, convert)})
		}
	case f.Kind == kindMap:
		for _, name := range sortedKeys(v) {
			out = append(out, yaml.MapItem{Key: name.String(), Value: f.elem.exportWith(v.MapIndex(name), convert)})
		}
	default:
		for _, child := range f.fields {
			if value := v.FieldByIndex(child.index); !value.IsZero() && child.secretFile(v) == "" {
				out = insert(out, child.Key, child.exportWith(value, convert))
			}
		}
	}
	return out
}

func (f Field) exportScalar(v reflect.Value) any {
	switch {
	case f.secret:
		return Secret(v.String()).String()
	case f.isSecretURL():
		return SecretURL(v.String()).String()
	case f.Unlimited && v.IsZero():
		return unlimited
	case isTextType(f.typ):
		p := reflect.New(f.typ)
		p.Elem().Set(v)
		text, _ := p.Interface().(textValue).MarshalText() // if marshaling fails, show an empty value
		return string(text)
	case f.Kind == kindDuration:
		return DurationText(time.Duration(v.Int()))
	case f.Kind == kindString:
		return v.String()
	case v.CanInt():
		return v.Int()
	case v.CanUint():
		return v.Uint()
	}
	return v.Interface()
}

// parse converts text to a scalar or a list of scalars and stores it in v. On error, v is unchanged.
//
// It does not check the minimum and maximum. That happens after all configuration sources have been read.
func (f Field) parse(v reflect.Value, text string) error {
	parsed := reflect.New(f.typ).Elem()
	if f.isScalar() {
		if err := f.parseScalar(parsed, text); err != nil {
			return err
		}
	} else {
		for item := range strings.SplitSeq(text, ",") {
			if item = strings.TrimSpace(item); item == "" {
				continue
			}
			if err := f.elem.parse(appendZero(parsed), item); err != nil {
				return err
			}
		}
	}
	allocate(v).Set(parsed)
	return nil
}

func (f Field) parseScalar(v reflect.Value, text string) error {
	err := f.checkOneOf(text)
	if err != nil {
		return err
	}
	if f.Unlimited && text == unlimited {
		v.SetZero()
		return nil
	}
	var parsed any
	var expected string
	switch f.Kind {
	case kindString, kindShards:
		if custom, ok := v.Addr().Interface().(textValue); ok {
			return custom.UnmarshalText([]byte(text))
		}
		if err := CheckPath(text); err != nil && f.IsPath() {
			return err
		}
		if f.rate && text != "" {
			if text, err = deliveryrate.Normalize(text); err != nil {
				return err
			}
		}
		parsed = text
	case kindBool:
		expected = "true or false"
		parsed, err = strconv.ParseBool(text)
	case kindInteger:
		expected = "a whole number"
		if parsed, err = strconv.ParseInt(text, 10, 64); err != nil && v.CanUint() {
			parsed, err = strconv.ParseUint(text, 10, f.typ.Bits())
		}
	case kindNumber:
		expected = "a number"
		parsed, err = strconv.ParseFloat(text, f.typ.Bits())
	case kindDuration:
		expected = "a duration such as 100ms or 2s"
		parsed, err = ParseDuration(text)
	case kindSize:
		expected = "a size such as 256KiB"
		parsed, err = ParseSize(text)
	}
	if f.Unlimited {
		expected += ", or " + unlimited
	}
	if err != nil {
		return fmt.Errorf("%q is not %s", text, expected)
	}
	if n, ok := parsed.(int64); ok && overflows(v, n) {
		return fmt.Errorf("%s is out of range for %s", text, f.typ.Kind())
	}
	v.Set(reflect.ValueOf(parsed).Convert(f.typ))
	return nil
}

func (f Field) checkOneOf(text string) error {
	if len(f.OneOf) > 0 && text != f.Default && !slices.Contains(f.OneOf, text) {
		return fmt.Errorf("%q is not one of %s%s", text, strings.Join(f.OneOf, ", "), didYouMean(text, f.OneOf))
	}
	return nil
}

func (f Field) checkBounds(v reflect.Value) error {
	if f.Unlimited && v.IsZero() {
		return nil
	}
	tooLow := f.min.IsValid() && !lessOrEqual(f.min, v)
	tooHigh := f.max.IsValid() && !lessOrEqual(v, f.max)
	if tooLow || tooHigh {
		return fmt.Errorf("%s is not %s", f.Readable(f.text(v)), f.bounds())
	}
	return nil
}

// lessOrEqual compares two numbers of the same type. It returns false for NaN.
func lessOrEqual(a, b reflect.Value) bool {
	switch {
	case a.CanInt():
		return a.Int() <= b.Int()
	case a.CanUint():
		return a.Uint() <= b.Uint()
	}
	return a.CanFloat() && a.Float() <= b.Float()
}

// overflows reports whether v has an integer type that cannot hold n.
func overflows(v reflect.Value, n int64) bool {
	if v.CanUint() {
		return n < 0 || v.OverflowUint(uint64(n))
	}
	return v.CanInt() && v.OverflowInt(n)
}

// bounds describes the allowed range, or returns "" if the value is unbounded.
func (f Field) bounds() string {
	if f.Unlimited {
		f.Unlimited = false // so that a bound of 0 is shown as a number
		return cmp.Or(f.bounds(), "a limit") + ", or " + unlimited
	}
	switch low, high := f.Readable(f.text(f.min)), f.Readable(f.text(f.max)); {
	case low != "" && high != "":
		return "between " + low + " and " + high
	case low != "":
		return "at least " + low
	case high != "":
		return "at most " + high
	}
	return ""
}

// Readable adds a unit to a size for display, so that "4096" becomes "4KiB". If f is not a size setting, the text is
// returned unchanged.
func (f Field) Readable(text string) string {
	if n, err := ParseSize(text); f.Kind == kindSize && err == nil {
		return SizeText(n)
	}
	return text
}

// walker traverses configuration values. It visits each value first, and then the values nested in it.
type walker struct {
	// visit is called for each value v. The key is v's full dotted key, and owner is the struct that contains v.
	visit func(f Field, key string, v, owner reflect.Value)
	// writes must be true if visit modifies values. Map elements cannot be modified in place, so the walker then stores
	// each visited element back in its map.
	writes bool
}

func (c *Config) walk(w walker) {
	for _, f := range c.Fields() {
		w.field(f, "", f.owner(c))
	}
}

func (w walker) field(f Field, prefix string, owner reflect.Value) {
	w.value(f, prefix+f.Key, owner.FieldByIndex(f.index), owner)
}

func (w walker) value(f Field, key string, v, owner reflect.Value) {
	w.visit(f, key, v, owner)
	if v = reflect.Indirect(v); !v.IsValid() {
		return
	}
	switch f.Kind {
	case kindObject:
		for _, child := range f.fields {
			w.field(child, key+".", v)
		}
	case kindList:
		for i := range v.Len() {
			w.value(*f.elem, itemKey(key, i), v.Index(i), owner)
		}
	case kindQueues:
		for i := range v.Len() {
			w.value(*f.elem, key+"."+v.Index(i).Interface().(Queue).Name, v.Index(i), owner)
		}
	case kindMap:
		for _, name := range sortedKeys(v) {
			item := reflect.New(f.typ.Elem()).Elem()
			item.Set(v.MapIndex(name))
			w.value(*f.elem, key+"."+name.String(), item, owner)
			if w.writes {
				v.SetMapIndex(name, item)
			}
		}
	}
}

func itemKey(key string, i int) string { return fmt.Sprintf("%s[%d]", key, i) }

func sortedKeys(m reflect.Value) []reflect.Value {
	return slices.SortedFunc(m.Seq(), func(a, b reflect.Value) int { return strings.Compare(a.String(), b.String()) })
}

// allocate prepares v to receive a new value. If v is a pointer, allocate points it at a new zero value and returns
// that value. Otherwise, it zeroes v and returns it.
func allocate(v reflect.Value) reflect.Value {
	v.SetZero()
	if v.Kind() == reflect.Pointer {
		v.Set(reflect.New(v.Type().Elem()))
	}
	return reflect.Indirect(v)
}

// appendZero extends a slice by one element and returns that element.
func appendZero(slice reflect.Value) reflect.Value {
	slice.Set(reflect.Append(slice, reflect.Zero(slice.Type().Elem())))
	return slice.Index(slice.Len() - 1)
}

// shallowCopy copies the target of a pointer, or the elements of a slice or map.
func shallowCopy(v reflect.Value) reflect.Value {
	out := v
	switch {
	case v.IsZero():
	case v.Kind() == reflect.Pointer:
		out = reflect.New(v.Type().Elem())
		out.Elem().Set(shallowCopy(v.Elem()))
	case v.Kind() == reflect.Slice:
		out = reflect.AppendSlice(reflect.MakeSlice(v.Type(), 0, v.Len()), v)
	case v.Kind() == reflect.Map:
		out = reflect.MakeMap(v.Type())
		for name, item := range v.Seq2() {
			out.SetMapIndex(name, item)
		}
	}
	return out
}
