package configs

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Sources lists the inputs of [Load], from the lowest precedence to the highest. For example, a value in Flags
// overrides one in File.
type Sources struct {
	Import  func(*Loaded) error // imports another server's configuration; may be nil
	File    string              // path of a YAML file, or "" if there is none
	Environ []string            // in the format of os.Environ
	Set     []string            // --set arguments, each of the form key=value
	Flags   map[string]string   // flag values by configuration key
}

// Loaded is a configuration that also records where each value came from, such as a file or a flag.
type Loaded struct {
	Config Config
	// Warnings lists problems that do not prevent loading:
	//   - secret files that every user can read
	//   - imported settings that are not supported
	//   - BROKER_* variables that are not settings
	//
	// Most unknown BROKER_* variables are not errors, because they may be meant for another program; see strictPrefixes.
	Warnings []string
	// EmptyFile reports whether Sources.File had no bytes, as it does for a moment while a program overwrites it.
	EmptyFile bool

	origins    map[string]string
	queueIndex map[string]int // maps a queue's name to its index in Config.Queues
}

// Origin returns the source of a key's value, such as "default", "file broker.yaml:7", "environment
// BROKER_LISTEN", "--set" or "flag --listen".
func (l *Loaded) Origin(key string) string {
	if o, ok := l.origins[key]; ok {
		return o
	}
	return "default"
}

// singleBrokerName is the default node.name of the only broker on a database.
const singleBrokerName = "broker"

// Load starts with the defaults of the node and the given plugin sections, and applies each source in order. The
// returned *Loaded is never nil.
//
// The returned error joins all syntax errors. To validate the values as well, call [Loaded.Check].
func Load(s Sources, sections ...Section) (*Loaded, error) {
	b := newBuilder(&Loaded{Config: Default(sections...)})
	if err := b.out.Config.CheckSections(); err != nil {
		return b.out, err
	}
	if s.Import != nil {
		b.errs = append(b.errs, s.Import(b.out))
	}
	// Imported policies stand for another broker's defaults. Other sources take precedence, but do not remove them.
	imported := b.out.Config.Policies
	b.out.Config.Policies = nil
	if s.File != "" {
		b.file(s.File)
		b.out.Config.file = s.File
	}
	b.environ(s.Environ)
	for _, kv := range s.Set {
		b.setOption(kv)
	}
	for _, f := range b.fields {
		if v, ok := s.Flags[f.Key]; ok {
			b.set(f.Key, v, "flag --"+f.Flag)
		}
	}
	b.out.Config.Policies = append(b.out.Config.Policies, imported...)
	for _, f := range b.fields {
		if f.Reload && strings.HasPrefix(b.out.Origin(f.Key), "file "+s.File+":") {
			b.out.Config.fileKeys = append(b.out.Config.fileKeys, f.Key)
		}
	}
	b.readSecretFiles()
	if c := &b.out.Config; c.Cluster.DatabaseURL != "" && c.Node.Name == "" && len(c.Cluster.Join) == 0 {
		c.Node.Name = singleBrokerName
	}
	b.errs = append(b.errs, b.out.Config.ApplyOptIn(false))
	return b.out, errors.Join(b.errs...)
}

// Set changes one setting. The value has the same syntax as in an environment variable. If the setting names a secret
// file, Set does not read that file.
func (c *Config) Set(key, value string) error {
	l := Loaded{Config: *c}
	err := l.Set(key, value, "set")
	*c = l.Config
	return err
}

// Set assigns a value to a configuration key with [Config.Set], and records where the value came from.
func (l *Loaded) Set(key, value, origin string) error {
	b := newBuilder(l)
	b.set(key, value, origin)
	return errors.Join(b.errs...)
}

// SetOrigin records where the value of key came from. Call it after modifying l.Config without [Loaded.Set].
func (l *Loaded) SetOrigin(key, origin string) {
	if l.origins == nil {
		l.origins = map[string]string{}
	}
	l.origins[key] = origin
}

// PutQueue adds q, replacing any queue with the same name.
func (l *Loaded) PutQueue(q Queue) {
	if l.queueIndex == nil {
		l.queueIndex = map[string]int{}
		for i, q := range l.Config.Queues {
			l.queueIndex[q.Name] = i
		}
	}
	if i, ok := l.queueIndex[q.Name]; ok {
		l.Config.Queues[i] = q
		return
	}
	l.queueIndex[q.Name] = len(l.Config.Queues)
	l.Config.Queues = append(l.Config.Queues, q)
}

// builder collects the settings, their origins and any errors while a configuration is being loaded.
type builder struct {
	out    *Loaded
	fields []Field
	errs   []error
}

func newBuilder(out *Loaded) *builder { return &builder{out: out, fields: out.Config.Fields()} }

func (b *builder) fail(format string, args ...any) {
	b.errs = append(b.errs, fmt.Errorf(format, args...))
}

func (b *builder) warn(format string, args ...any) {
	b.out.Warnings = append(b.out.Warnings, fmt.Sprintf(format, args...))
}

// set changes one setting and records where the value came from. If the setting is a structure, such as a map, the
// value must be YAML text.
func (b *builder) set(key, value, origin string) {
	f, ok := findField(b.fields, key)
	b.out.Config.setValueFile(key, "")
	switch {
	case !ok:
		b.fail("%s: unknown key %s%s", origin, key, didYouMean(key, fieldKeys(b.fields)))
	case f.isFlat():
		if err := f.parse(f.in(&b.out.Config), value); err != nil {
			b.fail("%s: %s: %w", origin, key, err)
			return
		}
		b.out.SetOrigin(key, origin)
	default:
		d := decoder{builder: b, source: origin, redact: f.secret}
		if n := d.parse(value); n != nil {
			d.setting(f, n)
		} else if f.Section != "" {
			// The value is empty YAML. For a plugin's setting, that clears the setting. The node's own settings, such
			// as "queues", do not reach this branch: for them, an empty value changes nothing.
			f.in(&b.out.Config).SetZero()
			b.out.SetOrigin(key, origin)
		}
	}
}

// setOption applies one --set key=value.
func (b *builder) setOption(kv string) {
	key, value, ok := strings.Cut(kv, "=")
	if !ok {
		b.fail("--set %s: not of the form key=value", kv)
		return
	}
	f, known := findField(b.fields, key)
	for _, other := range b.fields {
		if f.isFlat() && strings.Contains(strings.ReplaceAll(value, ", ", ","), ","+other.Key+"=") {
			b.fail("--set: %s: the value includes %s; give each setting its own --set", key, other.Key)
			return
		}
	}
	b.set(key, value, "--set")
	if known && f.secret && f.Flag == "" && f.holdsSecret(&b.out.Config) {
		b.fail("--set: %s: other users can see a secret on the command line; use a secret file or %s", key, f.Env)
	}
}

// environ applies the settings given in environment variables. For example, storage.sync is read from
// BROKER_STORAGE_SYNC, or from the file that BROKER_STORAGE_SYNC_FILE names.
func (b *builder) environ(environ []string) {
	vars := map[string]string{}
	for _, kv := range environ {
		if name, value, ok := strings.Cut(kv, "="); ok && strings.HasPrefix(name, EnvPrefix) {
			vars[name] = value
		}
	}

	for _, f := range b.fields {
		env := f.Env
		value, plain := vars[env]
		path, file := vars[env+"_FILE"]
		delete(vars, env)
		if slices.ContainsFunc(b.fields, func(other Field) bool { return other.Env == env+"_FILE" }) {
			// A variable named X_FILE normally gives the path of a file that holds the value of setting X. In this
			// case, however, X_FILE is the ordinary variable of a different setting, one whose key ends in "_file". Do
			// not use the variable for X, and leave it in vars for that other setting.
			file = false
		} else {
			delete(vars, env+"_FILE")
		}
		switch {
		case plain && file:
			b.fail("environment: both %s and %s_FILE are set", env, env)
		case plain:
			b.set(f.Key, value, "environment "+env)
		case file:
			b.setFromFile(f, path)
		}
	}
	b.reportUnknownVariables(vars)
}

// strictPrefixes start the variables that must be settings. If one of them were ignored, a misspelled name could start the
// broker with an empty store, or outside its cluster.
var strictPrefixes = []string{EnvPrefix + "NODE_", EnvPrefix + "STORAGE_", EnvPrefix + "CLUSTER_"}

func isStrict(variable string) bool {
	return slices.ContainsFunc(strictPrefixes, func(prefix string) bool { return strings.HasPrefix(variable, prefix) })
}

// reportUnknownVariables refuses or warns about the environment variables in vars, which belong to no setting. It never
// quotes a value, which may be a secret.
func (b *builder) reportUnknownVariables(vars map[string]string) {
	for _, name := range slices.Sorted(maps.Keys(vars)) {
		if isServiceLink(name, vars) {
			continue
		}
		strict := isStrict(name)
		meant := b.intendedVariable(name)
		switch {
		case strict && meant != "":
			b.fail("environment: %s is not a setting; did you mean %s?", name, meant)
		case strict:
			b.fail("environment: %s is not a setting; correct its name or unset it", name)
		case meant != "":
			b.warn("%s is not a setting; did you mean %s?", name, meant)
		default:
			b.warn("%s is not a setting and is ignored", name)
		}
	}
}

// intendedVariable returns the variable that an unknown name probably stands for, or "".
func (b *builder) intendedVariable(name string) string {
	name = strings.TrimPrefix(name, EnvPrefix)
	_, withoutSection, _ := strings.Cut(name, "_")
	var names []string
	for _, f := range b.fields {
		// A user who knows --memory may try BROKER_MEMORY or BROKER_NODE_MEMORY for BROKER_STORAGE_IN_MEMORY.
		flag := strings.ToUpper(strings.ReplaceAll(f.Flag, "-", "_"))
		inOtherSection := flag == withoutSection && isStrict(EnvPrefix+name) && isStrict(f.Env)
		if flag != "" && (flag == name || inOtherSection) {
			return f.Env
		}
		names = append(names, strings.TrimPrefix(f.Env, EnvPrefix))
	}
	if near := Nearest(name, names); near != "" {
		return EnvPrefix + near
	}
	return ""
}

// isServiceLink reports whether Kubernetes has set the named variable. For a service such as "broker-admin", it sets
// BROKER_ADMIN_SERVICE_HOST, and variables that start with BROKER_ADMIN_SERVICE_PORT or BROKER_ADMIN_PORT.
func isServiceLink(name string, vars map[string]string) bool {
	for host := range vars {
		service, ok := strings.CutSuffix(host, "_SERVICE_HOST")
		if !ok {
			continue
		}
		isPort := strings.HasPrefix(name, service+"_SERVICE_PORT") || strings.HasPrefix(name, service+"_PORT")
		if name == host || isPort {
			return true
		}
	}
	return false
}

// maxSecretBytes limits the size of a secret file. It also applies to any file that is named by an environment variable
// ending in _FILE.
const maxSecretBytes = 64 << 10

// setFromFile sets f to the contents of the file at path. The caller took the path from the setting's _FILE variable,
// such as BROKER_STORAGE_SYNC_FILE.
func (b *builder) setFromFile(f Field, path string) {
	origin := "environment " + f.Env + "_FILE"
	value, err := readSecret(path)
	if err != nil {
		b.fail("%s: %w", origin, err)
		return
	}
	b.set(f.Key, value, origin)
	if f.secret {
		b.warnIfWorldReadable(path)
		b.out.Config.setValueFile(f.Key, path)
	}
}
