package activemq

import (
	"cmp"
	"crypto/rand"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
)

// store converts the persistence adapter and its limit.
func (c *converter) store() {
	c.broker.child("shutdownHooks") // each hook is reported separately
	c.storeLimit(c.broker.child("systemUsage", "systemUsage", "storeUsage", "storeUsage"))
	adapter := func(name string) *element { return c.broker.child("persistenceAdapter", name) }
	// Both lookups run, and mark what they find as used.
	kaha := cmp.Or(adapter("kahaDB"), adapter("mKahaDB"))
	jdbc := adapter("jdbcPersistenceAdapter")
	persistent := c.broker.flag("persistent", true)
	if !persistent && cmp.Or(kaha, jdbc) != nil {
		c.broker.note(notes.Changed, `persistent="false": messages are stored, because the broker has a persistenceAdapter`)
	} else if adapter("memoryPersistenceAdapter") != nil || !persistent {
		c.set("storage.in_memory", true)
		return
	}
	c.set("storage.dir", configDir+"data")
	if kaha != nil {
		c.kahaDB(kaha)
	} else if jdbc != nil {
		c.jdbc(jdbc)
	}
}

var sizePattern = regexp.MustCompile(`^\s*(\d+)\s*([KMGT]?)B?\s*$`)

func (c *converter) storeLimit(usage *element) {
	m := sizePattern.FindStringSubmatch(strings.ToUpper(usage.get("limit", "0")))
	switch {
	case m == nil:
		usage.fail(`limit of storeUsage must be a size such as "100 gb"`)
	case m[1] == "0":
	case m[2] == "":
		c.set("storage.max_size", m[1]+"B")
	default:
		c.set("storage.max_size", m[1]+m[2]+"iB")
	}
}

func (c *converter) kahaDB(e *element) {
	strategy := "always"
	if !e.flag("enableJournalDiskSyncs", true) {
		strategy = "never"
	}
	switch strings.ToLower(e.get("journalDiskSyncStrategy", strategy)) {
	case "always":
	case "never":
		// With "never", a crash of the process would lose messages that ActiveMQ has given to the operating system.
		c.set("storage.sync", "interval")
		c.set("storage.sync_interval", milliseconds(10_000))
	case "periodic":
		c.set("storage.sync", "interval")
		c.set("storage.sync_interval", milliseconds(e.bounded("journalDiskSyncInterval", 1000, 10_000)))
	default:
		e.fail("journalDiskSyncStrategy must be always, periodic or never")
	}
	locker := e.child("locker", "shared-file-locker")
	if locker == nil {
		e.ignore("directory")
		e.note(notes.Changed,
			"%s: LeaseMQ starts empty, in storage.dir; if a second broker shares the directory, set storage.shared",
			e.name)
		return
	}
	c.set("storage.shared", true)
	if dir := e.get("directory", ""); filepath.IsAbs(dir) && !strings.HasPrefix(e.raw("directory"), "${activemq.") {
		c.set("storage.dir", filepath.Join(dir, "leasemq"))
	}
	locker.note(notes.Changed, "shared-file-locker: "+
		"give both brokers the same storage.dir, on a local file system or GFS2; instead of NFS, use a replicated pair")
}

// jdbc converts a JDBC store to a broker on the same database. With a lease locker, that broker is one of a pair.
func (c *converter) jdbc(e *element) {
	// Both lookups run, and mark what they find as used.
	locker := cmp.Or(e.child("locker", "lease-database-locker"), e.child("databaseLocker", "lease-database-locker"))
	source := cmp.Or(e.child("dataSource", "bean"), c.doc.beans[strings.TrimPrefix(e.get("dataSource", ""), "#")])
	address := databaseURL(source)
	if address == "" {
		e.omit(notes.NotSupported, "the data source needs a MySQL, MariaDB or PostgreSQL URL; "+
			"the result is a single broker that stores its messages in storage.dir, WITHOUT a standby")
		return
	}
	c.set("cluster.database_url_file", c.addFile("database-url", address+"\n"))
	c.set("cluster.secret_file", c.addFile("cluster-secret", rand.Text()+rand.Text()+"\n"))
	e.note(notes.Changed, "%s: LeaseMQ starts empty, in its own tables; keep the file cluster-secret with the database's backups",
		e.name)
	if locker == nil {
		return
	}
	c.set("node.name", identifier(locker.get("leaseHolderId", c.broker.get("brokerName", "localhost"))))
	c.set("cluster.join", []string{"127.0.0.1:7946", "127.0.0.2:7946"})
	locker.note(notes.Changed, "lease-database-locker: this is one broker of a pair, which first serves when both run; "+
		"copy the directory for the other, "+
		"give each its own node.name, cluster.listen, cluster.relay_listen and cluster.gossip_listen, "+
		"and list both in cluster.join")
}

var jdbcURL = regexp.MustCompile(`^jdbc:(mysql|mariadb|postgresql):(?:\w+:)?//([^/?@]+)/([^?]+)\??(.*)$`)

// databaseURL returns the connection URL of a data source bean, or "" if LeaseMQ cannot use the database.
func databaseURL(bean *element) string {
	if bean == nil {
		return ""
	}
	bean.used = true
	bean.flattenProperties()

	key := "url"
	for _, name := range []string{"jdbcUrl", "URL"} {
		if bean.has(name) {
			key = name
		}
	}
	text := bean.get(key, "")
	if text == "" && strings.HasPrefix(bean.raw("class"), "org.postgresql.") {
		port := cmp.Or(strings.TrimPrefix(bean.get("portNumber", ""), "0"), "5432")
		host := bean.get("serverName", "localhost")
		text = "jdbc:postgresql://" + host + ":" + port + "/" + bean.get("databaseName", "")
	}
	parts := jdbcURL.FindStringSubmatch(strings.TrimSpace(text))
	if parts == nil {
		bean.omit(notes.NotSupported, "it has no URL of a MySQL, MariaDB or PostgreSQL database")
		return ""
	}
	driver, host, database, parameters := parts[1], parts[2], parts[3], parts[4]

	var options *element
	if bean.has(key) {
		options = bean.options(key, parameters)
	}
	// Reading a setting marks it as used, so every spelling is read.
	setting := func(name string) string { return options.get(name, bean.get(name, "")) }
	u := url.URL{
		Scheme: "mysql",
		Host:   host,
		Path:   "/" + database,
		User:   url.UserPassword(cmp.Or(setting("username"), setting("user")), setting("password")),
	}

	query := url.Values{}
	switch {
	case driver == "postgresql":
		u.Scheme = "postgres"
		hasSSL := options.has("ssl") || bean.has("ssl")
		if hasSSL && setting("ssl") != "false" {
			query.Set("sslmode", "verify-full")
		}
		if mode := cmp.Or(setting("sslmode"), setting("sslMode")); mode != "" {
			query.Set("sslmode", mode)
		}
		if file := setting("sslrootcert"); file != "" {
			query.Set("sslrootcert", file)
		}
	case mysqlTLSDisabled(setting("sslMode"), setting("useSSL")):
		query.Set("ssl-mode", "DISABLED")
	default:
		bean.note(notes.Changed,
			"%s: a remote MySQL server needs TLS and a valid certificate, unless the file database-url sets ssl-mode",
			bean.label())
	}
	u.RawQuery = query.Encode()

	for _, a := range bean.attributes {
		if !a.used {
			a.used = true
			a.note(notes.NotNeeded, "%s of the data source: LeaseMQ has its own driver and connection pool", a.name)
		}
	}
	return u.String()
}

var nonWordCharacters = regexp.MustCompile(`[^A-Za-z0-9_]+`)

// identifier turns text into a valid name for a node, site or remote.
func identifier(text string) string {
	text = nonWordCharacters.ReplaceAllString(text, "-")
	return cmp.Or(strings.Trim(text[:min(len(text), 56)], "-_"), "broker")
}

// mysqlTLSDisabled reports whether the options of MySQL's JDBC driver turn TLS off. sslMode overrides useSSL.
func mysqlTLSDisabled(sslMode, useSSL string) bool {
	if sslMode == "" {
		return useSSL == "false"
	}
	return sslMode == "DISABLED"
}
