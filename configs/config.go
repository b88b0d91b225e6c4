// Package configs loads and checks the settings of one node.
//
// A setting has one key, such as storage.sync, and four ways to it, the later
// one winning: the YAML file, the environment (BROKER_STORAGE_SYNC, or
// BROKER_STORAGE_SYNC_FILE to read the value from a file), --set
// storage.sync=interval, and a flag. All four go through the same setter, so a
// value is written the same way everywhere. The fields of [Config] and their
// tags are the only list of keys: flags, the environment, the reference in
// docs/configuration.md and "config show" derive from it.
//
// Every mistake of a load is reported, not only the first, each with the place
// it comes from. Nothing here opens a file but the configuration itself and those
// that *_FILE variables and secret_file name. Values are plain data and safe to
// copy; the package has no state.
//
// No secret is shown: not in an error, not by "config show", not by a Config that
// is printed. A list of access keys has no flag, and --set takes none with a
// secret in it, since everyone on a machine sees the command lines.
package configs

import "time"

// Config is what may be set on a node. The zero value is not useful: start from
// Default.
type Config struct {
	Listen    string   `yaml:"listen" flag:"listen" doc:"Host of the listeners that do not name one."`
	Frontends []string `yaml:"frontends" flag:"frontends" doc:"Protocols to serve. Empty: all that are compiled in."`
	Dev       bool     `yaml:"dev" flag:"dev" doc:"For tests and CI: listeners other than loopback are allowed without users, the defaults of sqs.auto_create and sqs.limits suit tests, and the admin listener serves profiles under /debug/pprof."`
	Node      Node     `yaml:"node"`
	Storage   Storage  `yaml:"storage"`
	UsersFile string   `yaml:"users_file" doc:"File of those who may use STOMP and MQTT, a line of NAME:HASH each, as broker passwd or mosquitto_passwd writes it; bcrypt, argon2id and Mosquitto's. Read again at a SIGHUP. Empty: anyone may, and other machines may not connect."`
	ACLFile   string   `yaml:"acl_file" doc:"File that says which users may do what with which queues and topics, in the format of Mosquitto's acl_file with lines for queues. Read again at a SIGHUP. Empty: all may do everything."`
	TLS       TLS      `yaml:"tls"`
	SQS       SQS      `yaml:"sqs"`
	STOMP     STOMP    `yaml:"stomp"`
	MQTT      MQTT     `yaml:"mqtt"`
	Admin     Admin    `yaml:"admin"`
	Cluster   Cluster  `yaml:"cluster"`
	Log       Log      `yaml:"log"`
	Drain     Drain    `yaml:"drain"`

	Queues          []Queue `yaml:"queues" doc:"Queues that are created at the start unless they are there, by name; see below."`
	AutoCreateQueue *Queue  `yaml:"auto_create_queue" doc:"What a queue has that is created when it is first used: keys as of queues.NAME, but for fifo and priority."`
	Topics          Topics  `yaml:"topics"`

	sections []section
}

// Topics says where messages go that are published to topics.
type Topics struct {
	Bindings []Binding `yaml:"bindings" doc:"Queues that get copies of what is published to topics, from the start on: a list of filter, queue, one of queues, and maybe selector, as in JMS; see below."`
}

// Node says where a node keeps its state.
type Node struct {
	Data   string `yaml:"data" flag:"data" doc:"Directory of the store; created if absent."`
	Memory bool   `yaml:"memory" flag:"memory" doc:"Keep everything in memory; node.data is not touched, and nothing survives the process."`
	// ReceiveBuffers bounds what frontends.Arrivals counts.
	ReceiveBuffers int64 `yaml:"receive_buffers" min:"64MiB" max:"1TiB" unit:"bytes" doc:"Memory for large messages that have not arrived whole, of all clients together; 64MiB to 1TiB. Others wait for it, and are refused after ten seconds."`
}

// Storage says how the store makes changes durable.
type Storage struct {
	Sync         string        `yaml:"sync" flag:"sync" oneof:"commit|interval|never" doc:"When a change is durable: commit answers after fsync; interval and never answer before it."`
	SyncInterval time.Duration `yaml:"sync_interval" min:"1ms" max:"10s" doc:"Longest time between fsyncs with storage.sync interval; 1ms to 10s."`
	Profile      string        `yaml:"profile" oneof:"small|large" doc:"Memory that the store may use: small for up to about 300 MiB, large for machines of their own."`
}

// TLS names the files of the listeners that speak TLS. They are read again when
// they change.
type TLS struct {
	CertFile     string `yaml:"cert_file" flag:"tls-cert" doc:"Certificate of the TLS listeners, with those that lead to its authority, in PEM. Read again when it changes."`
	KeyFile      string `yaml:"key_file" flag:"tls-key" doc:"Private key of tls.cert_file, in PEM."`
	ClientCAFile string `yaml:"client_ca_file" doc:"Authorities, in PEM, that a client of a TLS listener must have a certificate of. Empty: clients need none."`
}

// Cluster makes the node one of several that keep one state.
type Cluster struct {
	Node         string   `yaml:"node" flag:"node" doc:"Name of this node in its cluster: up to 64 letters, digits and . _ -, unique and for good. Empty: the node stands alone."`
	Name         string   `yaml:"name" doc:"Name of the cluster, the same on each node: up to 64 letters, digits, - and _."`
	Witness      bool     `yaml:"witness" flag:"witness" doc:"Keep the log of the cluster, and no messages: the third of two brokers and a witness."`
	Listen       string   `yaml:"listen" flag:"cluster-listen" doc:"Address at which the other nodes reach the log that this node keeps: HOST:PORT, or :PORT at the host of listen."`
	RelayListen  string   `yaml:"relay_listen" doc:"Address at which standbys reach this node, to relay clients to it while it is the primary: HOST:PORT, or :PORT at the host of cluster.gossip_listen. Port 0 takes a free one, which the other nodes are told."`
	GossipListen string   `yaml:"gossip_listen" flag:"gossip-listen" doc:"Address at which nodes find each other, over TCP and UDP."`
	Join         []string `yaml:"join" flag:"join" doc:"Gossip addresses of nodes of the cluster, this one's too: all three at the first start, any of them later."`
	Advertise    string   `yaml:"advertise" doc:"IP address at which the other nodes reach this one. Empty: that of each listener, which must be one address then."`
	SecretFile   string   `yaml:"secret_file" doc:"File with what the nodes know each other by, the same on each: 16 bytes at least, such as openssl rand -hex 32 prints. Certificates and keys between the nodes derive from it. Empty: loopback alone."`

	NATS               string        `yaml:"nats" doc:"URLs of the servers of a NATS cluster that keeps the log, such as nats://a:4222,nats://b:4222. Empty: the nodes keep it themselves."`
	NATSUserFile       string        `yaml:"nats_user_file" doc:"File with USER:PASSWORD for cluster.nats. Empty: none is shown."`
	NATSSystemUserFile string        `yaml:"nats_system_user_file" doc:"The same for a user of the system account, by which it is verified that the servers fsync each write. Empty: that stays unverified."`
	AllowUnsyncedLog   bool          `yaml:"allow_unsynced_log" doc:"Use a log whose servers do not fsync each write. A loss of power may then lose what was acknowledged."`
	Sync               string        `yaml:"sync" oneof:"quorum|any|all|async" doc:"What an answer waits for, the same on each node: quorum until a majority has the change on disk, any likewise, all until all brokers that keep up have applied it as well. With async it waits for nobody, and what was acknowledged may be lost with the primary."`
	LogSize            int64         `yaml:"log_size" min:"64MiB" max:"1TiB" unit:"bytes" doc:"Size of the log on disk, at most: what a standby that is away has not seen must fit; 64MiB to 1TiB, the same on each node. The disk must have room for it."`
	Lease              time.Duration `yaml:"lease" min:"300ms" max:"1m" doc:"How long the primary may be silent before a standby takes over, the same on each node; 300ms to 1m."`
	TrimAfter          time.Duration `yaml:"trim_after" min:"1s" max:"24h" doc:"How long the log is kept for a standby that is away; one that comes later starts from a copy of the primary's state. 1s to 24h."`
}

// On tells whether the node is one of a cluster.
func (c Cluster) On() bool { return c.Node != "" }

// Admin configures the admin listener: health, metrics, the REST API and the console.
type Admin struct {
	Listen       string `yaml:"listen" address:"plain" required:"true" doc:"Address of the admin listener, written like sqs.listen."`
	TLSListen    string `yaml:"tls_listen" address:"tls" doc:"Address of an admin listener that speaks TLS, written like sqs.listen; needs tls.cert_file. Empty: none."`
	MetricQueues int    `yaml:"metric_queues" min:"0" max:"10000" doc:"Most queues that /metrics shows one by one, those with the most messages; broker_series_dropped_total counts the rest."`
	Console      bool   `yaml:"console" doc:"Serve the web console at /console/ of the admin listener."`
}

// Log configures the log on standard error.
type Log struct {
	Level  string `yaml:"level" oneof:"debug|info|warn|error" doc:"Least severe entries to write."`
	Format string `yaml:"format" oneof:"text|json" doc:"Form of an entry."`
}

// Drain configures an orderly stop.
type Drain struct {
	Timeout time.Duration `yaml:"timeout" min:"0s" max:"4s" doc:"How long a stop waits for answers that are being sent; up to 4s."`
}

// Default returns the default settings of a node with the given plugin sections.
func Default(sections ...Section) Config { return nodeDefaults().With(sections...) }

func nodeDefaults() Config {
	return Config{
		Listen:  "127.0.0.1",
		Node:    Node{Data: "./data", ReceiveBuffers: 512 << 20},
		Storage: Storage{Sync: "commit", SyncInterval: 10 * time.Millisecond, Profile: "small"},
		SQS: SQS{
			Listen:  ":9324",
			Region:  "us-east-1",
			Account: "000000000000",

			SessionTokens: "accept",
			MQTTPayload:   "auto",
		},
		STOMP: STOMP{
			Listen:         ":61613",
			WSListen:       ":15674",
			AutoCreate:     true,
			HeartBeatMin:   time.Second,
			MaxBody:        4 << 20,
			MaxConnections: 10_000,
			Prefetch:       1000,
			PrefetchSize:   4 << 20,
			TopicMessages:  10_000,
			TopicSize:      16 << 20,
			SlowSubscriber: "drop-oldest",
			Hold:           30 * time.Minute,
			Nack:           "requeue",
			StickyGroups:   true,
		},
		MQTT: MQTT{
			Listen:         ":1883",
			WSListen:       ":8083",
			MaxPacket:      1<<20 + 64<<10,
			ReceiveMaximum: 1000,
			SessionExpiry:  7 * 24 * time.Hour,
			MaxConnections: 100_000,
			QueueMessages:  10_000,
			QueueSize:      16 << 20,

			SessionMessages: 1_000_000,
			SessionOverflow: "reject",
			SessionSize:     1 << 30,
		},
		Admin: Admin{Listen: ":9325", MetricQueues: 200, Console: true},
		Cluster: Cluster{
			Name:         "leasemq",
			Listen:       ":6222",
			RelayListen:  ":0",
			GossipListen: ":7946",
			Sync:         "quorum",
			LogSize:      4 << 30,
			Lease:        2 * time.Second,
			TrimAfter:    10 * time.Minute,
		},
		Log:   Log{Level: "info", Format: "text"},
		Drain: Drain{Timeout: 4 * time.Second},
	}
}
