// Package mosquitto imports the configuration of Mosquitto 2.0 and 2.1; see mosquitto.conf(5).
//
// The result never grants what Mosquitto denies. A line that cannot be honored is an error, and so is one on which
// Mosquitto's versions disagree. Password, ACL and TLS files are used in place.
package mosquitto

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/textfile"
)

// Recognize reports whether the file at path is Mosquitto's. It goes by the first directive, and by the file's name if that
// directive is missing or unknown.
func Recognize(path string) bool {
	text, _ := textfile.Read(path, maxFileBytes) // the importer reports the error
	if all := parse(path, string(text)); len(all) > 0 {
		assignment := strings.IndexAny(all[0].value, "=:{") == 0 // as in ElasticMQ's files
		if _, known := lookUp(all[0].name); known && !assignment {
			return true
		}
	}
	return strings.Contains(strings.ToLower(filepath.Base(path)), "mosquitto")
}

// Load is [configs.Load] with the file at path as the import, so the other sources override it. The notes on the file become
// warnings. The error lists every line that is refused, as FILE:LINE.
//
// The returned settings require no login for the admin API, so a local process could bypass the ACL. The caller must add
// an admin token.
func Load(path string, sources configs.Sources, sections ...configs.Section) (*configs.Loaded, error) {
	c := &converter{main: directive{file: path}, listeners: map[string]configs.Listener{}}
	sources.Import = c.convert
	loaded, err := configs.Load(sources, sections...)
	if c.setup == nil {
		return loaded, err
	}
	c.mergeListeners()
	c.convertStorage()
	c.convertQueueLimits()
	c.convertMessageSize()

	slices.SortStableFunc(c.notes, func(a, b notes.Note) int {
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line))
	})
	for _, note := range c.notes {
		loaded.Warnings = append(loaded.Warnings, note.String())
	}
	return loaded, errors.Join(c.err(), err)
}

// converter turns a setup into settings.
type converter struct {
	findings
	main  directive // position of notes that concern the whole main file
	setup *setup    // nil if the main file cannot be read
	out   *configs.Loaded

	listeners map[string]configs.Listener // see mergeListeners
}

// convert sets everything that does not depend on the other sources of settings.
func (c *converter) convert(out *configs.Loaded) (err error) {
	if out.Config.Section("mqtt") == nil {
		return errors.New("import: a Mosquitto configuration requires the mqtt plugin")
	}
	if c.setup, err = readSetup(c.main.file, &c.findings); err != nil {
		return fmt.Errorf("import: %w", err)
	}
	c.out = out
	c.set(c.main, "frontends", "mqtt")
	open := c.convertListeners()
	c.convertTLS(open)
	c.convertOrigins(open)
	c.convertAccess(open)
	c.convertLimits(open)
	c.convertBridges()
	return nil
}

// set assigns a setting, and records the directive that it comes from.
func (c *converter) set(from directive, key string, value any) {
	if err := c.out.Set(key, fmt.Sprint(value), from.origin()); err != nil {
		c.refusals = append(c.refusals, refusal{from, err})
	}
}

// overridden reports whether a source other than the import has set a key that convert leaves alone.
func (c *converter) overridden(key string) bool { return c.out.Origin(key) != "default" }

func (c *converter) convertStorage() {
	global := &c.setup.global
	persistence := global.get("persistence", "retained_persistence")
	chosen := c.overridden("storage.dir") || c.overridden("storage.in_memory") || c.out.Config.Clustered()
	if !c.boolean(persistence, false) {
		if !chosen {
			from := cmp.Or(persistence, c.main)
			c.set(from, "storage.in_memory", true)
			c.note(from, notes.Changed, "without 'persistence true', "+
				"all messages and sessions are lost on exit, as on Mosquitto; use --data to keep them")
		}
		return
	}
	// Mosquitto 2.1 prefers the variable.
	location := cmp.Or(os.Getenv("MOSQUITTO_PERSISTENCE_LOCATION"), global.get("persistence_location").value)
	if !c.overridden("storage.dir") {
		c.set(persistence, "storage.dir", filepath.Join(location, "leasemq"))
	}
	if !c.overridden("mqtt.import_retained") {
		file := cmp.Or(global.get("persistence_file").value, "mosquitto.db")
		c.set(persistence, "mqtt.import_retained", filepath.Join(location, file))
	}
	c.convertAutosave(persistence)
}

// maxSyncInterval is the upper bound of storage.sync_interval.
const maxSyncInterval = 10 * time.Second

// convertAutosave replaces the fsync before each acknowledgement with a periodic one, if the file states an interval.
func (c *converter) convertAutosave(persistence directive) {
	onChanges := c.boolean(c.setup.global.get("autosave_on_changes"), false)
	autosave := c.setup.global.get("autosave_interval")
	seconds := c.number(autosave) // 0 makes Mosquitto save only on exit
	config := &c.out.Config
	hasFailover := config.Clustered() || config.Storage.Shared
	if onChanges || hasFailover || config.Storage.InMemory || c.overridden("storage.sync") {
		return
	}
	if !autosave.present() {
		c.note(persistence, notes.Changed, "every change is on disk before it is acknowledged; to spare an SD card, "+
			"add 'autosave_interval 10', which sets storage.sync to interval")
		return
	}
	c.set(autosave, "storage.sync", "interval")
	switch {
	case c.overridden("storage.sync_interval"):
	case seconds > 0 && seconds < int64(maxSyncInterval/time.Second):
		c.set(autosave, "storage.sync_interval", time.Duration(seconds)*time.Second)
	default:
		c.set(autosave, "storage.sync_interval", maxSyncInterval)
	}
	c.note(autosave, notes.Changed, "a crash of the machine can lose the last %v of changes, even acknowledged ones; "+
		"--sync commit prevents that, but wears out an SD card", config.Storage.SyncInterval)
}
