package mosquitto

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/internal/textfile"
)

// maxFileBytes limits a configuration file. Mosquitto's commented example has 40 KiB.
const maxFileBytes = 1 << 20

// setup holds the directives of all files, grouped by scope: global, listener or bridge.
type setup struct {
	global      block
	listeners   []*block
	connections []*block
	// unnamed holds the settings of a listener that precede the first listener line of their file. They belong to the
	// deprecated directives port and bind_address.
	unnamed block
}

// block holds the settings of the broker, a listener or a bridge.
type block struct {
	start    directive // the line "listener" or "connection"
	settings []directive
	plugins  []*plugin
}

// plugin is one of the plugins with which Mosquitto 2.1 reads password and ACL files.
type plugin struct {
	start  directive
	option string    // password_file or acl_file; empty for a plugin that was refused
	file   directive // that option, under its name without a prefix
}

// all returns the settings that have one of the names, including the options of plugins.
func (b *block) all(names ...string) (found []directive) {
	for _, p := range b.plugins {
		found = append(found, p.file)
	}
	found = append(found, b.settings...)
	return slices.DeleteFunc(found, func(d directive) bool { return !slices.Contains(names, d.name) })
}

// get returns the last setting that has one of the names, or the zero value.
func (b *block) get(names ...string) directive {
	if found := b.all(names...); len(found) > 0 {
		return found[len(found)-1]
	}
	return directive{}
}

// setupReader reads the files of a setup.
type setupReader struct {
	*findings
	setup       setup
	perListener bool // per_listener_settings
	hasSecurity bool // a directive has been read whose scope depends on perListener
	plugins     []*plugin
}

// cursor holds the current listener, bridge and plugin while a file is read. Each file starts with a new cursor.
type cursor struct {
	listener, connection *block
	plugin               *plugin
	// ambiguous is set by port or bind_address after a listener line. Mosquitto 2.1 then changes the current listener, and
	// 2.0 does not.
	ambiguous bool
}

// readSetup reads the main file and its included files. It returns an error only if the main file is unreadable.
func readSetup(path string, f *findings) (*setup, error) {
	r := setupReader{findings: f}
	if err := r.readFile(path, true); err != nil {
		return nil, err
	}
	for _, p := range r.plugins {
		if p.option != "" && !p.file.present() {
			f.refuse(p.start, "plugin_opt_%s must follow this line", p.option)
		}
	}
	return &r.setup, nil
}

func (r *setupReader) readFile(path string, isMain bool) error {
	text, err := textfile.Read(path, maxFileBytes)
	if err != nil {
		return err
	}
	at := cursor{listener: &r.setup.unnamed}
	for _, d := range parse(path, string(text)) {
		rule, known := lookUp(d.name)
		switch {
		case d.name[0] == '#':
			r.refuse(d, "a comment must start in the first column")
		case !known:
			r.refuse(d, "unknown directive%s", didYouMean(d.name))
		case rule.action == skipped:
			r.skip(d, rule.text)
		case d.is(rule.harmless...):
			r.note(d, notes.NotNeeded, "LeaseMQ behaves like this")
		case rule.action == ignored:
			r.note(d, notes.NotSupported, "%s", rule.text)
		case rule.action == refused:
			r.refuse(d, "%s", rule.text)
		case !utf8.ValidString(d.value):
			r.refuse(d, "%v", textfile.ErrInvalidUTF8)
		case d.value == "":
			r.refuse(d, "the value is missing")
		case d.name == "include_dir" && isMain:
			r.include(d)
		case d.name == "include_dir":
			r.note(d, notes.NotNeeded, "Mosquitto also ignores it in an included file")
		default:
			r.place(d, rule.action, &at)
		}
	}
	return nil
}

func (r *setupReader) skip(d directive, reason string) {
	if d.name == "user" && d.value != "root" && os.Geteuid() == 0 {
		r.note(d, notes.NotSupported, "LeaseMQ keeps running as root; start it as %s instead", d.value)
	} else {
		r.note(d, notes.NotNeeded, "%s", reason)
	}
}

func (r *setupReader) include(d directive) {
	entries, err := os.ReadDir(d.value)
	if err != nil {
		r.refuse(d, "%v", err)
	}
	slices.SortStableFunc(entries, func(a, b os.DirEntry) int {
		return cmp.Compare(strings.ToLower(a.Name()), strings.ToLower(b.Name()))
	})
	for _, e := range entries {
		if e.Name() == ".conf" || !strings.HasSuffix(e.Name(), ".conf") {
			continue
		}
		if err := r.readFile(filepath.Join(d.value, e.Name()), false); err != nil {
			r.refuse(d, "%v", err)
		}
	}
}

// place adds a directive to the block that it applies to.
func (r *setupReader) place(d directive, a action, at *cursor) {
	s := &r.setup
	switch {
	case d.name == "listener":
		at.listener = &block{start: d}
		at.ambiguous = false
		s.listeners = append(s.listeners, at.listener)
	case d.name == "port", d.name == "bind_address":
		at.ambiguous = at.listener != &s.unnamed
		s.unnamed.settings = append(s.unnamed.settings, d)
	case d.name == "connection":
		at.connection = &block{start: d}
		s.connections = append(s.connections, at.connection)
	case d.name == "per_listener_settings":
		on := r.boolean(d, false)
		if r.hasSecurity && on != r.perListener {
			r.refuse(d, "move this line before all other security settings")
		}
		r.perListener = on
	case a == ofPlugin:
		r.placePlugin(d, at)
	default:
		b := r.scope(d, a, at)
		b.settings = append(b.settings, d)
	}
}

// scope returns the block to which a directive applies. If it refuses the directive, nothing reads the result.
func (r *setupReader) scope(d directive, a action, at *cursor) *block {
	r.hasSecurity = r.hasSecurity || a == ofSecurity
	forListener := a == ofListener || a == ofSecurity && r.perListener
	switch {
	case forListener && at.ambiguous:
		r.refuse(d, "Mosquitto's versions disagree about which listener this belongs to; "+
			"replace port and bind_address with a listener line")
		return new(block)
	case forListener:
		return at.listener
	case a == ofBridge && at.connection == nil:
		r.refuse(d, "a connection line must come first, in the same file")
		return new(block)
	case a == ofBridge:
		return at.connection
	}
	return &r.setup.global
}

func (r *setupReader) placePlugin(d directive, at *cursor) {
	switch d.name {
	case "plugin_load":
		_, path, _ := strings.Cut(d.value, " ")
		at.plugin = r.loadPlugin(d, path)
	case "global_plugin":
		at.plugin = r.loadPlugin(d, d.value)
		r.setup.global.plugins = append(r.setup.global.plugins, at.plugin)
	case "plugin", "auth_plugin":
		at.plugin = r.loadPlugin(d, d.value)
		b := r.scope(d, ofSecurity, at)
		b.plugins = append(b.plugins, at.plugin)
	case "plugin_use":
		i := slices.IndexFunc(r.plugins, func(p *plugin) bool {
			return p.start.name == "plugin_load" && p.start.word(0) == d.value
		})
		if i < 0 {
			r.refuse(d, "no plugin_load line before this one has the name %q", d.value)
			return
		}
		b := r.scope(d, ofListener, at)
		b.plugins = append(b.plugins, r.plugins[i])
	default:
		r.setPluginOption(d, at.plugin)
	}
}

func (r *setupReader) loadPlugin(d directive, path string) *plugin {
	p := &plugin{start: d}
	for _, option := range []string{"password_file", "acl_file"} {
		if strings.HasSuffix(path, option+".so") {
			p.option = option
		}
	}
	if p.option == "" {
		r.refuse(d, "LeaseMQ cannot load Mosquitto's plugins; put the permissions in acl_file, and the logins in "+
			"password_file, jwt or httpauth (docs/deploy/authentication.md), with 'allow_anonymous false'")
	}
	r.plugins = append(r.plugins, p)
	return p
}

func (r *setupReader) setPluginOption(d directive, p *plugin) {
	_, option, _ := strings.Cut(d.name, "_opt_")
	switch {
	case p == nil:
		r.refuse(d, "a plugin line must come first, in the same file")
	case p.option == "": // the plugin itself has been refused
	case option != p.option:
		r.refuse(d, "the only option of this plugin is plugin_opt_%s", p.option)
	default:
		p.file = d
		p.file.name = option
	}
}
