// Package activemq converts ActiveMQ Classic's activemq.xml to a configuration file, a password file and an ACL.
//
// Reading an element or attribute marks it as used. Whatever is unused at the end is reported, so nothing is ignored. If it
// could restrict access, the conversion fails.
package activemq

import (
	"errors"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/internal/yamltext"
)

// Names of files in the output directory.
const (
	ConfigFile      = "broker.yaml"
	CertificateFile = "server.pem"
	KeyFile         = "server-key.pem"
)

// configDir starts a path that is relative to the configuration file.
const configDir = "$CONFIG_DIR/"

// Options supplies what activemq.xml does not contain.
type Options struct {
	// Properties are values for ${NAME} placeholders. They take precedence over properties files and the environment.
	Properties map[string]string
	// Environ is the environment, as NAME=VALUE entries.
	Environ []string
	// ClientCA holds the PEM certificates that replace the trust store of connectors with needClientAuth.
	ClientCA string
}

// Result is a converted configuration.
type Result struct {
	// Files maps file names to their contents, which may be secret.
	Files map[string]string
	// NeedsCertificate means that the caller must add CertificateFile and KeyFile.
	NeedsCertificate bool
	// Notes lists everything that was not converted exactly, by file and line.
	Notes []notes.Note
}

// converter builds a Result.
type converter struct {
	Result
	doc       *document
	broker    *element
	clientCA  string
	settings  yaml.MapSlice
	frontends []string
	virtual   []virtualTopic // the rules that ActiveMQ applies
	linkUsers []string       // of the network connectors
}

// Convert reads the file and those that it refers to. It writes nothing. The error lists all problems with their lines.
func Convert(path string, o Options) (*Result, error) {
	doc, err := load(path, o)
	if err != nil {
		return nil, err
	}
	broker, err := doc.broker()
	if err != nil {
		return nil, err
	}
	c := &converter{Result: Result{Files: map[string]string{}}, doc: doc, broker: broker, clientCA: o.ClientCA}
	markOptional(broker)
	plugins := broker.child("plugins")
	logins := readLogins(plugins)
	c.connectors(logins)
	c.store()
	c.set("advisory.enabled", broker.flag("advisorySupport", true))
	if broker.flag("populateJMSXUserID", false) {
		c.set("populate_user_id", true)
		if logins == nil || logins.admitsAnonymous() {
			broker.note(notes.Changed, "populateJMSXUserID: only the messages of authenticated users get a JMSXUserID")
		}
	}
	c.scheduler()
	c.destinations()
	c.policies(plugins.child("redeliveryPlugin"))
	c.network()
	c.security(logins, plugins.child("authorizationPlugin"))
	c.reportDefaults()
	reportPlugins(plugins)
	for _, root := range doc.roots {
		root.reportUnused()
	}
	if len(doc.errs) > 0 {
		return nil, errors.Join(doc.errs...)
	}
	text, err := yamltext.MarshalIndented(c.settings)
	if err != nil {
		return nil, err
	}
	c.Files[ConfigFile] = "# Converted from an ActiveMQ configuration.\n" + string(text)
	c.Notes = doc.sortedNotes()
	return &c.Result, nil
}

// markOptional marks the elements whose attributes have no bearing on security.
func markOptional(broker *element) {
	broker.optional = true
	broker.walk(func(e *element) {
		switch e.name {
		case "destinationPolicy", "destinations", "systemUsage", "kahaDB", "locker", "redeliveryPlugin":
			e.walk(func(inner *element) { inner.optional = true })
		}
	})
}

// reportDefaults reports the differences that need no attribute.
func (c *converter) reportDefaults() {
	c.broker.note(notes.Changed,
		"producers are never blocked: a send to a full store fails, and a slow non-durable subscriber is "+
			"disconnected, by default once 100,000 messages or 64 MiB wait for it")
	c.broker.note(notes.Changed,
		"a message is dead-lettered after at most %d failed deliveries; for the other differences that "+
			`apply to every file, see "Differences" in docs/migrate/activemq.md`, maxReceives)
	if c.broker.has("advisorySupport") && c.broker.flag("advisorySupport", true) {
		c.broker.note(notes.Changed, "advisorySupport: there are no advisories about producers or networks")
	}
}

// set sets a key such as "storage.dir".
func (c *converter) set(key string, value any) { c.settings = with(c.settings, key, value) }

// addFile adds a file to the result, and returns the path by which settings refer to it.
func (c *converter) addFile(name, contents string) string {
	c.Files[name] = contents
	return configDir + name
}

// with sets a dotted key in nested maps.
func with(m yaml.MapSlice, key string, value any) yaml.MapSlice {
	first, rest, nested := strings.Cut(key, ".")
	i := slices.IndexFunc(m, func(item yaml.MapItem) bool { return item.Key == first })
	if i < 0 {
		i = len(m)
		m = append(m, yaml.MapItem{Key: first})
	}
	if nested {
		inner, _ := m[i].Value.(yaml.MapSlice)
		value = with(inner, rest, value)
	}
	m[i].Value = value
	return m
}

// object builds a map from alternating keys and values.
func object(pairs ...any) (m yaml.MapSlice) {
	for pair := range slices.Chunk(pairs, 2) {
		m = append(m, yaml.MapItem{Key: pair[0], Value: pair[1]})
	}
	return m
}

// appendNew appends the values that the list lacks.
func appendNew[T comparable](list []T, values ...T) []T {
	for _, v := range values {
		if !slices.Contains(list, v) {
			list = append(list, v)
		}
	}
	return list
}

// splitList returns the trimmed, non-empty items of a comma-separated list.
func splitList(text string) (items []string) {
	for item := range strings.SplitSeq(text, ",") {
		if item = strings.TrimSpace(item); item != "" {
			items = append(items, item)
		}
	}
	return items
}
