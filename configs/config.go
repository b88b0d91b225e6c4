// Package configs loads and validates the settings of a node and its plugins.
//
// Each setting has a key, such as storage.sync. Its value can come from four sources, which share one syntax. Later
// sources in this list override earlier ones:
//   - the YAML file
//   - the environment: BROKER_STORAGE_SYNC, or BROKER_STORAGE_SYNC_FILE to read the value from a file
//   - a --set argument, such as --set storage.sync=interval
//   - the setting's own flag, such as --sync
//
// Keys are declared only in the struct tags of [Config] and of each [Section]. The flags, environment variables, JSON
// Schema, "config show" output and docs/reference/configuration.md are all derived from those tags.
//
// Loading reports all errors, each with its source. It opens only the configuration file and the files that hold values
// or secrets. A [Secret] never appears in errors or in printed settings.
//
// Only some names of this package are stable; see "Compatibility" in [github.com/leasemq/broker].
package configs

import (
	"math"
	"time"
)

// Config holds the settings of a node and its plugins. The zero value is not valid; start from [Default].
type Config struct {
	Listen    string   `yaml:"listen" flag:"listen" doc:"Default host for listener addresses that give only a port."`
	Frontends []string `yaml:"frontends" flag:"frontends" doc:"Protocols to serve. Empty: all that have a listener address."`
	Dev       bool     `yaml:"dev" flag:"dev" doc:"Development mode for tests and CI: allows public listeners without authentication, and lets frontends relax their defaults."`
	Chaos     int      `yaml:"chaos" flag:"chaos" min:"0" max:"2147483647" doc:"Seed for a mix of faults on all queues and topics: duplicates, reordering and failed sends. Needs dev and a standalone broker. 0: no faults."`
	Node      Node     `yaml:"node"`
	Storage   Storage  `yaml:"storage"`
	ACLFile   string   `yaml:"acl_file" doc:"File with per-user permissions for queues and topics, in Mosquitto's acl_file format extended with queue rules. Reloaded when the file changes; a cluster needs broker definitions apply. Empty: everything is allowed."`
	TLS       TLS      `yaml:"tls"`
	Admin     Admin    `yaml:"admin"`
	Quotas    Quotas   `yaml:"quotas"`
	Cluster   Cluster  `yaml:"cluster"`
	Log       Log      `yaml:"log"`

	Protocols `yaml:",inline"`

	MaxConnections           int                 `yaml:"max_connections" min:"0" max:"10000000" zero:"unlimited" doc:"Maximum number of logged-in client connections, over all protocols. Admin connections do not count."`
	MaxConnectionsPerAddress int                 `yaml:"max_connections_per_address" min:"0" max:"1000000" zero:"unlimited" doc:"Maximum number of connections from one IPv4 address or IPv6 /64 to each listener."`
	AllowedHosts             []string            `yaml:"allowed_hosts" doc:"Further host names, such as mq.example.org or *.example.org, under which browsers and other clients may reach HTTP listeners that have no authentication. IP addresses and local names are always allowed. The URLs in SNS messages may also use the listed names."`
	Listeners                map[string]Listener `yaml:"listeners" doc:"Settings for individual listeners. Maps a listener's name, such as mqtt_tls, to its settings."`

	Queues   []Queue  `yaml:"queues" reload:"true" doc:"Queues to create or update at startup and on reload. Maps each queue name to its settings."`
	Policies []Policy `yaml:"policies" reload:"true" doc:"Settings for all queues and topic subscriptions that match a pattern. For each setting, a queue's explicit value wins, then the first matching policy that sets it, then the default."`
	Topics   Topics   `yaml:"topics"`

	OpenSSL OpenSSLRules `yaml:"-"`

	sections  []section
	fields    []Field // cached list of all settings, built by Config.With; read-only
	fieldsErr error
	// valueFiles maps the key of a secret setting to the file that its _FILE variable names. Copies of a Config share the
	// map, so it is read-only.
	valueFiles map[string]string
	// file is the path of the configuration file, and fileKeys lists the reloadable settings that it supplies.
	file     string
	fileKeys []string
	// checkACL is set by RestrictACL.
	checkACL func(path string, text []byte) error
}

// Topics configures the routing of topic messages to queues.
type Topics struct {
	Bindings []Binding      `yaml:"bindings" reload:"true" doc:"Bindings to create or update at startup and on reload. Each copies topic messages to a queue."`
	Virtual  []VirtualTopic `yaml:"virtual" doc:"Rules that subscribe queues to topics by name, like ActiveMQ's virtual topics. If empty, one rule applies: match is 'VirtualTopic.>' and prefix is 'Consumer.*.'."`
}

// VirtualTopic is a rule that subscribes queues to topics based on the queues' names, as in ActiveMQ. For example,
// suppose that Prefix is "Consumer.*." and that the pattern in Match covers the topic Orders. The queue
// Consumer.A.Orders is then subscribed to the topic Orders.
type VirtualTopic struct {
	Match  string `yaml:"match" required:"true" doc:"Pattern that selects the topics. Levels are separated by dots, and * and > are wildcards."`
	Prefix string `yaml:"prefix" required:"true" doc:"Text that precedes the topic in a subscribing queue's name. It must end in a dot. A * stands for the consumer's name."`
}

// MinMemoryLimit is the lowest value of node.memory_limit, in bytes.
const MinMemoryLimit = 128 << 20

// MaxMemoryLimit is the highest value of node.memory_limit, in bytes. In a 32-bit build it is 2 GiB, so that the heap
// fits the address space and every budget fits an int.
const MaxMemoryLimit int64 = min(64<<40, math.MaxInt+1)

// Node configures the node's name and memory limits.
type Node struct {
	Name          string `yaml:"name" flag:"node" doc:"Unique, permanent name of this node in its cluster: up to 64 letters, digits, dots, hyphens or underscores. Empty: run standalone, or as the single broker 'broker' if cluster.database_url is set."`
	AdvertiseHost string `yaml:"advertise_host" doc:"Host name or IP address at which clients reach this broker, as sent by openwire.update_cluster_clients and amqp.update_cluster_clients. Empty: the listener's host or, for a wildcard listener, the one that other nodes use."`
	MemoryLimit   int64  `yaml:"memory_limit" flag:"memory-limit" min:"0" max:"64TiB" unit:"bytes" doc:"Memory that the node may use, at least 128MiB. Caches and the budget for clients are derived from it; setting 4GiB or more also enlarges the store's caches. 0: the limit of the cgroup, or the memory of the system."`

	ExpiryGrace time.Duration `yaml:"expiry_grace" min:"0s" max:"720h" doc:"How long retention and the expiry of sessions and idle queues are suspended for stored data after a restore, or after a start that finds the clock five minutes or more ahead of the stored time. 0s: no grace period."`
}

// Storage configures the store's location, durability and size.
type Storage struct {
	Dir          string        `yaml:"dir" flag:"data" doc:"Data directory; created if missing."`
	InMemory     bool          `yaml:"in_memory" flag:"memory" doc:"Keep all data in memory and lose it on exit. storage.dir is not used."`
	Shared       bool          `yaml:"shared" doc:"Share storage.dir with other brokers: wait as a standby while one of them holds the directory's lock, and take over when it ends. Requires a local file system, or GFS2 with cluster-wide locks."`
	Sync         string        `yaml:"sync" flag:"sync" oneof:"commit|interval|never" doc:"When to fsync. With 'commit', writes are acknowledged after fsync; with 'interval' or 'never', they are acknowledged without waiting for fsync."`
	SyncInterval time.Duration `yaml:"sync_interval" min:"1ms" max:"10s" doc:"Maximum time between fsyncs when storage.sync is interval."`
	MaxSize      int64         `yaml:"max_size" min:"0" max:"1024TiB" unit:"bytes" zero:"unlimited" doc:"Size of the stored data at which publishes are rejected until consumers free space. Free disk space always limits the store."`
}

// TLS names the certificate files that all TLS listeners use. The files are reloaded when they change.
type TLS struct {
	CertFile     string `yaml:"cert_file" flag:"tls-cert" doc:"PEM certificate chain for the TLS listeners. Reloaded when the file changes."`
	KeyFile      string `yaml:"key_file" flag:"tls-key" doc:"PEM private key for tls.cert_file."`
	ClientCAFile string `yaml:"client_ca_file" doc:"PEM file of the CAs that sign client certificates. If set, TLS listeners require a client certificate (mTLS), unless their entry under 'listeners' overrides that."`
}

// OpenSSLRules makes the TLS listeners read certificate files as an imported server does. Only importers set it.
type OpenSSLRules struct {
	// ChainSources lists the PEM files and directories that supply intermediate CAs if tls.cert_file has none.
	ChainSources []string
	// StrictCAFiles lists the client CA files to which [ClientAuth.Strict] applies.
	StrictCAFiles []string
}

// Cluster configures replication.
type Cluster struct {
	Name         string   `yaml:"name" doc:"Cluster name, identical on all nodes: up to 64 letters, digits, hyphens or underscores."`
	Witness      bool     `yaml:"witness" flag:"witness" doc:"Run as a witness, which stores the replication log but no queues. Two brokers and a witness form a cluster."`
	Listen       string   `yaml:"listen" flag:"cluster-listen" doc:"Address for replication and requests between nodes: HOST:PORT or :PORT."`
	RelayListen  string   `yaml:"relay_listen" doc:"Address on which the primary accepts client connections relayed by standbys. The host defaults to that of cluster.gossip_listen. Nodes that share an IP address need different ports; port 0 picks a free one and announces it to the other nodes."`
	GossipListen string   `yaml:"gossip_listen" flag:"gossip-listen" doc:"Address for node discovery, over TCP and UDP."`
	Join         []string `yaml:"join" flag:"join" doc:"Gossip addresses of the nodes, including this one. List all three on the first start; later, any one is enough. On a database, list every broker."`
	Advertise    string   `yaml:"advertise" doc:"Host name or IP address that other nodes use to reach this node. Empty: the listener's address or, for a wildcard listener, this machine's address on the network that leads to cluster.join."`
	Secret       Secret   `yaml:"secret" loadfile:"false" doc:"The shared cluster secret itself, as an alternative to cluster.secret_file."`
	SecretFile   string   `yaml:"secret_file" doc:"File containing the shared cluster secret, at least 16 bytes (openssl rand -hex 32). Certificates and keys for traffic between nodes are derived from it. Without this file or cluster.secret, cluster listeners must be on loopback."`

	Shard      int `yaml:"shard" flag:"shard" min:"0" max:"65535" doc:"Number of the shard that this node belongs to; it cannot change after the first start. Each shard has its own primary, standbys and replication log. Shard 0 also serves topics and MQTT."`
	ShardCount int `yaml:"shard_count" min:"1" max:"256" doc:"Number of shards that shard 0 adds to the cluster by itself, numbered from 0. A retired shard is not added again. To add a shard later, use 'broker shard add' or raise this number."`

	ExtraSecretFile string `yaml:"extra_secret_file" doc:"File containing a second cluster secret, which this node accepts from other nodes but does not use itself. Set it to rotate the secret without an outage."`

	DatabaseURL     Secret `yaml:"database_url" flag:"cluster-database-url" doc:"URL of a database that holds all data: postgres://leasemq@db/leasemq for PostgreSQL, or mysql://leasemq@db/leasemq for MySQL and MariaDB. The brokers then need no persistent disks and no witness, and a single broker needs neither node.name nor cluster.join. If the URL contains a password, prefer cluster.database_url_file."`
	DatabaseURLFile string `yaml:"database_url_file" doc:"File containing the URL for cluster.database_url. A new password in it needs no restart."`

	Ack       string        `yaml:"ack" oneof:"quorum|any|all|async" doc:"When the cluster acknowledges a write. 'quorum' and 'any' wait until a majority has the write on disk. 'all' also waits until every in-sync broker has applied it. 'async' does not wait, so a failover can lose acknowledged writes. Must be the same on all nodes."`
	LogSize   int64         `yaml:"log_size" min:"64MiB" max:"1TiB" unit:"bytes" doc:"Capacity of the replication log; identical on all nodes. The disk needs this much free space, plus 16 MiB. Choose a size that can hold all writes made while a standby is offline. With a database: about how far the log may grow while a checkpoint is overdue, apart from room for that checkpoint."`
	Lease     time.Duration `yaml:"lease" min:"300ms" max:"1m" doc:"How long the primary can be unresponsive before a failover; identical on all nodes."`
	TrimAfter time.Duration `yaml:"trim_after" min:"1s" max:"24h" doc:"How long the log is retained for an offline standby. A standby that returns later is restored from a snapshot. A database that holds all data retains the log until its next checkpoint instead."`
}

// Clustered reports whether the node belongs to a cluster.
func (c Config) Clustered() bool { return c.Node.Name != "" }

// Admin configures the admin listener: health, metrics, the REST API and the console.
type Admin struct {
	Listen       string `yaml:"listen" address:"plain" required:"true" doc:"Address of the admin listener: HOST:PORT or :PORT."`
	TLSListen    string `yaml:"tls_listen" address:"tls" doc:"Address of the admin TLS listener; requires tls.cert_file. Empty: disabled."`
	MetricQueues int    `yaml:"metric_queues" min:"0" max:"10000" doc:"Maximum number of queues that get per-queue metrics in /metrics. The queues with the most messages and recent traffic are chosen. The metric broker_series_dropped_total counts the omitted ones."`
	Console      bool   `yaml:"console" doc:"Serve the web console at /console/ on the admin listener."`

	MetricsListen string       `yaml:"metrics_listen" flag:"metrics-listen" address:"plain" doc:"Address of a listener that serves only health checks and /metrics, without authentication. Empty: disabled."`
	Roles         AdminRoles   `yaml:"roles"`
	OIDC          AdminOIDC    `yaml:"oidc"`
	Tokens        []AdminToken `yaml:"tokens" reload:"true" doc:"Bearer tokens for this node's admin API, each with a name, a role and either secret or secret_file."`
}

// Log configures logging to standard error.
type Log struct {
	Level     string `yaml:"level" oneof:"debug|info|warn|error" reload:"true" doc:"Minimum log level. At debug, connections and refused requests are logged."`
	Format    string `yaml:"format" oneof:"text|json" doc:"Log format."`
	AuditFile string `yaml:"audit_file" doc:"File that receives the audit log as JSON lines. If empty, audit entries go to the main log."`
}

// Default returns the default settings of a node with the given plugin sections.
func Default(sections ...Section) Config { return nodeDefaults().With(sections...) }

func nodeDefaults() Config {
	return Config{
		Listen:  "127.0.0.1",
		Node:    Node{ExpiryGrace: time.Hour},
		Storage: Storage{Dir: "./data", Sync: "commit", SyncInterval: 10 * time.Millisecond},
		Admin:   Admin{Listen: ":9325", MetricQueues: 200, Console: true, OIDC: defaultOIDC()},
		Cluster: Cluster{
			Name:         "leasemq",
			Listen:       ":6222",
			RelayListen:  ":7947",
			GossipListen: ":7946",
			ShardCount:   1,
			Ack:          "quorum",
			LogSize:      4 << 30,
			Lease:        2 * time.Second,
			TrimAfter:    10 * time.Minute,
		},
		Log: Log{Level: "info", Format: "text"},

		Protocols: DefaultProtocols(),
		Listeners: map[string]Listener{},
	}
}
