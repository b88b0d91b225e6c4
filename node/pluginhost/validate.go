package pluginhost

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/plugins"
)

// Sections returns the plugins as configuration sections.
func Sections(list []plugins.Plugin) (sections []configs.Section) {
	for _, p := range list {
		sections = append(sections, p)
	}
	return sections
}

// Validate reports programming errors in the plugins, such as an invalid name or a missing method.
//
// [New] expects a list that is already validated.
func Validate(list []plugins.Plugin) error {
	var errs []error
	seen := map[string]bool{}
	for i, p := range list {
		v := reflect.ValueOf(p)
		nilPointer := v.Kind() == reflect.Pointer && v.IsNil()
		if p == nil || nilPointer {
			errs = append(errs, fmt.Errorf("plugin at index %d is nil", i))
			continue
		}
		name := p.Name()
		err := cmp.Or(checkPluginName(name), checkPluginMethods(p), checkPluginConfig(p))
		if seen[name] {
			err = errors.New("duplicate name")
		}
		seen[name] = true
		if err != nil {
			errs = append(errs, fmt.Errorf("plugin %q (%T): %w", name, p, err))
		}
	}
	if len(errs) > 0 {
		return errors.Join(errs...)
	}
	return configs.Default(Sections(list)...).CheckSections()
}

var namePattern = regexp.MustCompile(`^[a-z][a-z0-9_]*$`)

func checkPluginName(name string) error {
	if !namePattern.MatchString(name) {
		return errors.New("invalid name: use lowercase letters, digits and underscores, starting with a letter")
	}
	// A plugin's name appears in configuration keys, in the /api/v1/node response and in metric names. The list below
	// holds names that the broker itself uses in those places, and that a plugin therefore cannot have. The list omits
	// most configuration keys, because package configs rejects clashes with those.
	reserved := []string{
		"admin", "cluster", "node", "storage", // components of the broker
		"version", "name", "sync", "listeners", "users", "warnings", "checks", // keys of /api/v1/node
		"build", "copies", "disk", "fsync", "plugin", "queue", "series", "store", // prefixes of the node's metrics
	}
	if slices.Contains(reserved, name) {
		return errors.New("the name is reserved by the broker")
	}
	return nil
}

// checkPluginMethods rejects a plugin in two cases:
//   - It has no role, such as Frontend or Authenticator.
//   - It almost implements a plugin interface, but a method is missing or has the wrong signature.
//
// The node finds hooks by type assertion, so without this check a faulty hook would be silently ignored. If that hook
// were an authenticator, the node would admit every client.
func checkPluginMethods(p plugins.Plugin) error {
	roles := []reflect.Type{
		reflect.TypeFor[plugins.Frontend](),
		reflect.TypeFor[plugins.Authenticator](),
		reflect.TypeFor[plugins.Runner](),
		reflect.TypeFor[plugins.QueuePolicy](),
		reflect.TypeFor[core.Interceptor](),
		reflect.TypeFor[event.Observer](),
		reflect.TypeFor[core.Tracer](),
		reflect.TypeFor[core.TopicService](),
	}
	extras := []reflect.Type{
		reflect.TypeFor[plugins.QueueDefaulter](),
		reflect.TypeFor[plugins.QueueGuarder](),
		reflect.TypeFor[plugins.Reloader](),
		reflect.TypeFor[plugins.Enabler](),
		reflect.TypeFor[plugins.QueueReserver](),
		reflect.TypeFor[plugins.FileChecker](),
		reflect.TypeFor[plugins.BannerProvider](),
		reflect.TypeFor[io.Closer](),
		reflect.TypeFor[plugins.AccessSource](),
		reflect.TypeFor[plugins.TopicReserver](),
		reflect.TypeFor[plugins.CredentialStore](),
		reflect.TypeFor[plugins.SessionManager](),
		reflect.TypeFor[plugins.QueueExplainer](),
		reflect.TypeFor[plugins.Preparer](),
		reflect.TypeFor[plugins.Pauser](),
	}
	// Both plugins.Describer and prometheus.Collector have a method named Describe, with different signatures. Skip the
	// Describer check for a Collector, which would otherwise be rejected as a faulty Describer.
	if _, ok := p.(prometheus.Collector); !ok {
		extras = append(extras, reflect.TypeFor[plugins.Describer]())
	}
	t := reflect.TypeOf(p)
	for _, iface := range slices.Concat(roles, extras) {
		if err := checkComplete(t, iface); err != nil {
			return err
		}
	}
	if !slices.ContainsFunc(roles, t.Implements) {
		return fmt.Errorf("incomplete plugin: it must implement at least one of %v", roles)
	}
	return nil
}

// checkComplete catches a plugin whose author left out a method or used a wrong signature. It returns an error if type
// t shares a method name with iface but does not implement iface.
func checkComplete(t, iface reflect.Type) error {
	if t.Implements(iface) {
		return nil
	}
	if reflect.PointerTo(t).Implements(iface) {
		return fmt.Errorf("incomplete plugin: %v is implemented with a pointer receiver; register a pointer", iface)
	}
	required := hookMethods(iface)
	if len(required) != iface.NumMethod() {
		return fmt.Errorf("internal error: hookMethods lacks a method of %v", iface)
	}
	present := hookMethods(t)
	var want []string
	partial := false
	for _, m := range required {
		found := slices.ContainsFunc(present, func(p reflect.Method) bool { return p.Name == m.Name })
		partial = partial || found
		want = append(want, m.Name+strings.TrimPrefix(m.Type.String(), "func"))
	}
	if partial {
		return fmt.Errorf("incomplete plugin: a method of %v is missing or has the wrong signature; want %s",
			iface, strings.Join(want, " and "))
	}
	return nil
}

// hookMethods returns the methods of t that have the name of a hook.
//
// Each call needs a constant name. A variable, or a call of t.Method, makes the linker keep every exported method in
// the program, which adds 10 MB to the binary.
func hookMethods(t reflect.Type) (methods []reflect.Method) {
	add := func(m reflect.Method, found bool) {
		if found {
			methods = append(methods, m)
		}
	}
	add(t.MethodByName("AccessSettings"))
	add(t.MethodByName("AllowDeadLetter"))
	add(t.MethodByName("Authenticate"))
	add(t.MethodByName("Banner"))
	add(t.MethodByName("BeforePublish"))
	add(t.MethodByName("CheckCredential"))
	add(t.MethodByName("CheckFiles"))
	add(t.MethodByName("Close"))
	add(t.MethodByName("CredentialKind"))
	add(t.MethodByName("DeleteSession"))
	add(t.MethodByName("Describe"))
	add(t.MethodByName("Enabled"))
	add(t.MethodByName("ExplainQueue"))
	add(t.MethodByName("GuardQueue"))
	add(t.MethodByName("Listeners"))
	add(t.MethodByName("Observe"))
	add(t.MethodByName("OpenTopics"))
	add(t.MethodByName("PauseRequests"))
	add(t.MethodByName("Prepare"))
	add(t.MethodByName("QueueDefaults"))
	add(t.MethodByName("ReadCredentials"))
	add(t.MethodByName("Reload"))
	add(t.MethodByName("ReservedQueuePrefixes"))
	add(t.MethodByName("ReservedTopicPrefixes"))
	add(t.MethodByName("ResumeRequests"))
	add(t.MethodByName("Run"))
	add(t.MethodByName("Serve"))
	add(t.MethodByName("Sessions"))
	add(t.MethodByName("SetAttributes"))
	add(t.MethodByName("SetCredentials"))
	add(t.MethodByName("TraceDelivery"))
	add(t.MethodByName("TracePublish"))
	add(t.MethodByName("Validate"))
	return methods
}

func checkPluginConfig(p plugins.Plugin) error {
	config := p.Config()
	if config == nil {
		return nil
	}
	if reflect.TypeOf(config).Kind() != reflect.Pointer || config != p.Config() {
		return errors.New("method Config must return the same pointer on every call")
	}
	return checkComplete(reflect.TypeOf(config), reflect.TypeFor[interface{ Validate() error }]())
}
