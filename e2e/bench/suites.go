package main

import (
	"cmp"
	"context"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/e2e/servers"
)

// A workload is a broker-bench command line that the "compare" command runs against several contenders.
type workload struct {
	name, title string
	args        string
	metrics     []metric // The first metric is the main one, which the README shows.
	before      string   // A command line that runs on the same server before each run.
	beside      string   // A command line that runs on the same server during each run.
	stretch     float64  // Multiplies --duration. Zero means 1.
	slow        bool     // The workload runs only once, unless --runs is given.
	transient   bool     // No broker stores the messages.

	// rest is the pause after each run. For several seconds after a backlog is deleted, a disk that discards the freed
	// blocks can stall, which would distort the next run's tail latency.
	rest time.Duration

	headline   bool   // The README shows the workload.
	section    string // The table in docs/reference/performance.md that shows the results.
	contenders []*contender
}

// A contender is a broker in a particular configuration.
type contender struct {
	name       string
	durability string
	skipsFsync bool   // The broker acknowledges persistent messages without waiting for the disk.
	args       string // Flags that are added to the workload's command line.
	stompArgs  string // Flags that are added to STOMP workloads only.
	beside     string // A command line that runs on the same server during each run.

	// start starts the broker in the directory o.data. It is nil for LeaseMQ without a database.
	start  func(ctx context.Context, o *options) (*servers.Server, error)
	binary string // The LeaseMQ binary. If it is empty, the default of --broker applies.
	// reuse keeps a server that starts slowly running between runs. Other servers are restarted for each run.
	reuse bool
	jit   bool // The server needs a long warmup after it starts.

	nodes []string // The subdirectories of o.data for the nodes of another broker's cluster.
}

// onSlowDisk returns copies of the contenders that keep their data on a device like a cloud volume.
func onSlowDisk(contenders ...*contender) (copies []*contender) {
	for _, k := range contenders {
		slow := *k
		slow.args += " --disk cloud"
		copies = append(copies, &slow)
	}
	return copies
}

// addArgs adds flags to each contender, after its own.
func addArgs(list []workload, args string) {
	done := map[*contender]bool{} // Workloads share their contenders.
	for _, w := range list {
		for _, k := range w.contenders {
			if !done[k] {
				done[k] = true
				k.args += " " + args
			}
		}
	}
}

// addBaseline adds a contender to each workload: a copy of the first one that runs another LeaseMQ binary.
func addBaseline(list []workload, binary string) {
	for i := range list {
		w := &list[i]
		baseline := *w.contenders[0]
		baseline.name = "baseline"
		baseline.binary = binary
		w.contenders = append(slices.Clone(w.contenders), &baseline)
	}
}

// Command lines that several workloads share.
const (
	largeSTOMP       = "stomp --size 65536 --window 10"
	backlogSTOMP     = largeSTOMP + " --consumers 0"
	synchronousSTOMP = "stomp --producers 32 --window 1"
	singleSQS        = "sqs --senders 1 --receivers 1 --queues 1"
	cleanMQTT        = "mqtt --persistent=false --window 1"
	singleMQTT       = "mqtt --publishers 1 --subscribers 1 --topics 1 --window 1"
	// The flags for JMS messages that are sent one at a time: each after the previous one has arrived.
	nonPersistentJMS = " --producers 1 --consumers 1 --queues 1 --persistent=false --ahead 1 --window 1000"
)

// besideSuffix ends the name of a workload that runs beside a durable producer.
const besideSuffix = "-beside"

// durableProducer returns the command line of one producer that waits for each of its messages to be stored.
func durableProducer(protocol string) string {
	switch protocol {
	case "mqtt":
		return singleMQTT // Without a subscriber, nothing is stored.
	case "sqs":
		return singleSQS
	}
	// ActiveMQ skips the write if a consumer is faster.
	return protocol + " --producers 1 --consumers 0 --queues 1 --window 1"
}

// These workloads show whether traffic that needs no disk waits for one.
const (
	mqttBesideWorkloads = "mqtt-qos0-single mqtt-qos0-single-beside mqtt-clean-single mqtt-clean-single-beside " +
		"mqtt-connect mqtt-connect-beside mqtt-mixed mqtt-mixed-beside"
	jmsBesideWorkloads     = "openwire-topic openwire-topic-beside"
	nonPersistentWorkloads = "openwire-nonpersistent openwire-reply amqp-nonpersistent amqp-reply"
)

// prefixed adds a prefix to each name in a list.
func prefixed(prefix, names string) string {
	return prefix + strings.Join(strings.Fields(names), " "+prefix)
}

// cleanSessionWorkloads measure the path of a message that is not stored, with one message in flight per publisher.
const cleanSessionWorkloads = "mqtt-clean-single mqtt-clean-200 mqtt-clean-2000 mqtt-clean-fanout"

// commitWorkloads have several clients that wait for the disk at once, so they show how well commits are shared.
const commitWorkloads = "sqs-fifo sqs openwire-transactions openwire stomp-sync mqtt-qos1"

// headlineWorkloads are the workloads that the README shows, whatever their results. LeaseMQ stores their
// messages durably.
const headlineWorkloads = "sqs stomp openwire amqp mqtt-200 " + // concurrent senders on each protocol
	"stomp-single" // no concurrency, so that each message pays for a whole fsync

// workloads returns the named workloads, each with the given section and contenders. The prefix "cluster-" may be added to
// any name, to distinguish a workload whose contenders are clusters. The prefix "slow-" before it does the same for
// contenders on a slow disk, and "postgres-" for contenders on that database. Adding besideSuffix runs the workload
// beside a durable producer.
func workloads(names, section string, contenders ...*contender) (list []workload) {
	rate := []metric{metricRate, metricCPU, metricSendP50}
	all := map[string]workload{
		"sqs":        {title: "SQS, 16 senders", args: "sqs"},
		"sqs-batch":  {title: "SQS, batches of 10", args: "sqs --batch 10"},
		"sqs-64k":    {title: "SQS, 64 KiB", args: "sqs --size 65536 --ahead 20"},
		"sqs-single": {title: "SQS, one sender", args: singleSQS},
		"sqs-deep":   {title: "SQS, 64 senders, batches of 10", args: "sqs --batch 10 --senders 64 --receivers 64"},
		"sqs-fifo":   {title: "SQS FIFO, 16 senders", args: "sqs --fifo"},
		"sqs-json":   {title: "SQS, 64 KiB of JSON", args: "sqs --json --size 65536 --ahead 20"},

		"stomp":     {title: "STOMP, 4 producers", args: "stomp"},
		"stomp-64k": {title: "STOMP, 64 KiB", args: largeSTOMP},
		"stomp-single": {
			title: "STOMP, one send at a time",
			args:  "stomp --producers 1 --consumers 1 --queues 1 --window 1",
		},
		"stomp-deep": {title: "STOMP, 4,000 in flight", args: "stomp --window 1000"},
		"stomp-sync": {title: "STOMP, 32 synchronous producers", args: synchronousSTOMP},
		"stomp-32":   {title: "STOMP, 32 producers with 2 in flight", args: "stomp --producers 32 --window 2"},
		// The fixed prefix keeps a server that is not restarted from accumulating another 1,000 queues in each run.
		"stomp-queues": {
			title: "STOMP, 1,000 queues",
			args: "stomp --producers 1000 --consumers 1000 --queues 1000 --window 2 --ahead 10 " +
				"--prefix many --warmup 2s",
		},

		"openwire": {title: "OpenWire, 16 synchronous producers", args: "openwire --producers 16 --window 1"},
		"openwire-transactions": {
			title: "OpenWire, transactions of 10", args: "openwire --transaction 10 --window 1",
		},
		"openwire-selectors": {
			title:     "OpenWire, non-persistent topic with 50 selectors",
			args:      "openwire --topics --selectors --producers 1 --consumers 50 --queues 1 --persistent=false",
			transient: true,
		},
		"openwire-topic": {
			title: "OpenWire, non-persistent topic, one at a time", args: "openwire --topics" + nonPersistentJMS,
			transient: true,
		},
		"openwire-nonpersistent": {
			title: "OpenWire, non-persistent queue, one at a time", args: "openwire" + nonPersistentJMS,
			transient: true,
		},
		"openwire-reply": {
			title: "OpenWire, non-persistent request and reply", args: "openwire --reply" + nonPersistentJMS,
			transient: true,
		},

		"amqp":           {title: "AMQP, 16 synchronous producers", args: "amqp --producers 16 --window 1"},
		"amqp-pipelined": {title: "AMQP, 4 producers with 100 in flight", args: "amqp"},
		"amqp-nonpersistent": {
			title: "AMQP, non-persistent queue, one at a time", args: "amqp" + nonPersistentJMS,
			transient: true,
		},
		"amqp-reply": {
			title: "AMQP, non-persistent request and reply", args: "amqp --reply" + nonPersistentJMS,
			transient: true,
		},

		"mqtt-qos0": {title: "MQTT QoS 0, 4 pairs", args: "mqtt --qos 0 --persistent=false", transient: true},
		"mqtt-qos1": {title: "MQTT QoS 1, 4 pairs", args: "mqtt"},
		"mqtt-qos2": {title: "MQTT QoS 2, 4 pairs", args: "mqtt --qos 2"},
		"mqtt-200": {
			title: "MQTT QoS 1, 200 pairs",
			args:  "mqtt --publishers 200 --subscribers 200 --topics 200 --window 2",
		},
		"mqtt-2000": {
			title: "MQTT QoS 1, 2,000 pairs",
			args:  "mqtt --publishers 2000 --subscribers 2000 --topics 2000 --window 2",
		},
		"mqtt-single": {
			title: "MQTT QoS 1, one send at a time",
			args:  singleMQTT,
		},
		"mqtt-deep": {title: "MQTT QoS 1, 4,000 in flight", args: "mqtt --window 1000"},
		"mqtt-fanin": {
			title: "MQTT QoS 1, 500 publishers to one subscriber",
			args:  "mqtt --publishers 500 --subscribers 1 --topics 1 --window 2",
		},
		"mqtt-fanout": {
			title: "MQTT QoS 1, one publisher to 500 subscribers",
			args:  "mqtt --publishers 1 --subscribers 500 --topics 1 --window 1",
		},
		"mqtt-256k": {
			title:     "MQTT, 256 KiB to 50 subscribers",
			args:      cleanMQTT + " --publishers 1 --subscribers 50 --topics 1 --size 262144 --ahead 10",
			transient: true,
		},
		"mqtt-idle": {
			title:     "MQTT, memory per idle connection",
			args:      "mqtt --idle 5000 --subscribed",
			metrics:   []metric{metricIdle},
			transient: true,
		},
		"mqtt-clean-single": {
			title:     "MQTT QoS 1, clean sessions, one pair",
			args:      cleanMQTT + " --publishers 1 --subscribers 1 --topics 1",
			transient: true,
		},
		"mqtt-clean-200": {
			title:     "MQTT QoS 1, clean sessions, 200 pairs",
			args:      cleanMQTT + " --publishers 200 --subscribers 200 --topics 200",
			transient: true,
		},
		"mqtt-clean-2000": {
			title:     "MQTT QoS 1, clean sessions, 2,000 pairs",
			args:      cleanMQTT + " --publishers 2000 --subscribers 2000 --topics 2000",
			transient: true,
		},
		"mqtt-clean-fanout": {
			title:     "MQTT QoS 1, clean sessions, one publisher to 500 subscribers",
			args:      cleanMQTT + " --publishers 1 --subscribers 500 --topics 1",
			transient: true,
		},
		"mqtt-qos0-single": {
			title:     "MQTT QoS 0, one at a time",
			args:      cleanMQTT + " --publishers 1 --subscribers 1 --topics 1 --qos 0 --ahead 1",
			transient: true,
		},
		"mqtt-qos0-topics": {
			title:     "MQTT QoS 0, 4 pairs with 1,000 topics each",
			args:      "mqtt --qos 0 --persistent=false --subtopics 1000",
			transient: true,
		},
		"mqtt-mixed": {
			title: "MQTT QoS 1, a persistent and a clean subscriber",
			args:  "mqtt --publishers 1 --subscribers 2 --clean-subscribers 1 --topics 1 --window 1",
		},
		"mqtt-connect": {
			title:     "MQTT, connect and subscribe with a clean session",
			args:      cleanMQTT + " --publishers 1 --topics 1 --filters 1",
			transient: true,
		},
		"mqtt-storm": {
			title:     "MQTT, 100 clients at a time connect and subscribe",
			args:      cleanMQTT + " --publishers 100 --filters 1",
			transient: true,
		},
		"mqtt-storm-persistent": {
			title: "MQTT, 100 clients at a time start persistent sessions",
			args:  "mqtt --publishers 100 --filters 1",
		},
		"mqtt-filters": {
			title: "MQTT, filters of persistent sessions, 200 at a time",
			// In a fixed time, a slow broker would complete too few sessions for a precise rate.
			args: "mqtt --publishers 1 --topics 1 --filters 200 --count 1000",
		},

		"backlog": {
			title: "3 GB backlog of 64 KiB bodies", args: backlogSTOMP + " --count 46000", slow: true,
			metrics: []metric{metricWrites, metricRate, metricRSS},
		},
		"memory": {
			title: "64 KiB bodies, then small ones", before: largeSTOMP, args: "stomp", slow: true,
			metrics: []metric{metricRSSBefore, metricRSS},
		},
		"quiet": {
			title:   "STOMP, 1,000 messages/s",
			args:    "stomp --producers 1 --consumers 1 --queues 1 --window 1000 --rate 1000",
			stretch: 3,
			rest:    10 * time.Second,
			metrics: []metric{metricP50, metricP99, metricP999, metricBacklogRate},
		},
	}
	for name := range strings.FieldsSeq(names) {
		base, slow := strings.CutPrefix(name, "slow-")
		base, cluster := strings.CutPrefix(base, "cluster-")
		base, postgres := strings.CutPrefix(base, "postgres-")
		base, beside := strings.CutSuffix(base, besideSuffix)
		w := all[base]
		w.name = name
		w.section = section
		w.contenders = contenders
		if beside {
			w.title += ", beside a durable producer"
			// A slow disk allows no higher rate. The limit keeps a broker that does not sync from getting more load.
			w.beside = durableProducer(strings.Fields(w.args)[0]) + " --rate 500"
			w.metrics = []metric{metricRate, metricCPU, metricBesideRate}
		}
		if section == sectionBrokers {
			w.headline = slices.Contains(strings.Fields(headlineWorkloads), name)
			if slow {
				w.title += ", 2 ms disk"
			}
			if cluster {
				w.title = "Cluster, " + w.title
			}
			if postgres {
				w.title = "PostgreSQL, " + w.title
			}
		}
		if w.metrics == nil {
			w.metrics = rate
		}
		list = append(list, w)
	}
	return list
}

// brokersSuite compares LeaseMQ with other brokers.
func (c *comparison) brokersSuite() []workload {
	lease := &contender{
		name:       "LeaseMQ",
		binary:     c.broker,
		durability: "Default: fsync before each acknowledgement (MQTT QoS 0 has none)",
	}
	// A fixed heap and the throughput collector.
	javaFlags := []string{"-Xms2g", "-Xmx2g", "-XX:-UseG1GC", "-XX:+UseParallelGC"}
	kahaDBFlags := append(slices.Clone(javaFlags), "-Dorg.apache.activemq.kahaDB.files.skipMetadataUpdate=true")
	elastic := &contender{
		name: "ElasticMQ", durability: "Default: in memory only", skipsFsync: true, reuse: true, jit: true,
		start: func(ctx context.Context, _ *options) (*servers.Server, error) {
			return servers.ElasticMQ(ctx, filepath.Join(c.installed, "jars/elasticmq"), javaFlags...)
		},
	}
	active := &contender{
		name: "ActiveMQ",
		durability: "Persistent messages in KahaDB, with fdatasync before each acknowledgement, " +
			"unless a consumer acknowledges first",
		reuse: true,
		jit:   true,
		start: func(ctx context.Context, o *options) (*servers.Server, error) {
			return servers.ActiveMQ(ctx, o.data, kahaDBFlags...)
		},
	}
	active6 := &contender{ // Debian's ActiveMQ has no AMQP.
		name: "ActiveMQ 6", durability: active.durability, reuse: true, jit: true,
		start: func(ctx context.Context, o *options) (*servers.Server, error) {
			return servers.ActiveMQFromJARs(ctx, o.data, filepath.Join(c.installed, "jars/workers-activemq"),
				kahaDBFlags...)
		},
	}
	artemis := &contender{
		name:       "Artemis",
		durability: "Persistent messages in the default journal, with fsync before each acknowledgement",
		reuse:      true,
		jit:        true,
		stompArgs:  "--prefetch 0", // Artemis would take the number of messages for a number of bytes.
		start: func(ctx context.Context, o *options) (*servers.Server, error) {
			return servers.Artemis(ctx, o.data, filepath.Join(c.installed, "artemis"),
				"--java-options="+strings.Join(javaFlags, " "))
		},
	}
	rabbit := c.rabbitMQ("RabbitMQ", "Persistent messages in durable classic queues", 1, "")
	nats := &contender{
		name:       "nats-server",
		durability: "Default: JetStream files with fsync every two minutes (QoS 0 is not stored)",
		skipsFsync: true,
		args:       "--mqtt-version 3.1.1",
		start: func(ctx context.Context, o *options) (*servers.Server, error) {
			// Each QoS 1 subscription is a JetStream consumer, of which the default allows only 1,000.
			return servers.NATS(ctx, o.data, filepath.Join(c.installed, "nats-server"),
				"limits { default_max_consumers: -1 }")
		},
	}
	quorum := c.rabbitMQ("RabbitMQ (quorum)",
		"One node with quorum queues: fsync before each acknowledgement", 1, "--queue-type quorum")
	natsSync := &contender{
		name: "nats-server (sync)", durability: "JetStream files with `sync_interval: always`", args: nats.args,
		start: func(ctx context.Context, o *options) (*servers.Server, error) {
			return servers.NATS(ctx, o.data, filepath.Join(c.installed, "nats-server"), "sync_interval: always")
		},
	}
	mosquitto := &contender{
		name: "Mosquitto", durability: "Default: in memory only. Queue limits are off and `set_tcp_nodelay` is on",
		skipsFsync: true,
		start: func(ctx context.Context, o *options) (*servers.Server, error) {
			program, err := exec.LookPath("mosquitto")
			if err != nil {
				program = servers.DebianMosquitto
			}
			return servers.Mosquitto(ctx, o.data, program, "max_inflight_messages 0",
				"max_queued_messages 0", "connection_messages false")
		},
	}
	leaseCluster := &contender{
		name: "LeaseMQ cluster", binary: c.broker, args: "--cluster", reuse: true,
		durability: "Two brokers and a witness. Default: fsync on a majority before each acknowledgement",
	}
	rabbitCluster := c.rabbitMQ("RabbitMQ cluster",
		"Three nodes with quorum queues: fsync on a majority before each acknowledgement", 3, "--queue-type quorum")
	rabbitCluster.nodes = []string{"node0@localhost", "node1@localhost", "node2@localhost"}
	leasePostgres := &contender{
		name: "LeaseMQ on PostgreSQL", binary: c.broker, reuse: true, start: spawnOnPostgreSQL,
		durability: "One broker: a commit of the database before each acknowledgement",
	}
	activePostgres := &contender{
		name: "ActiveMQ (JDBC)", reuse: true, jit: true,
		durability: "Persistent messages in the JDBC store, with a HikariCP pool and the lease locker",
		start: func(ctx context.Context, o *options) (*servers.Server, error) {
			return servers.OnPostgreSQL(ctx, o.data, func(address string) (*servers.Server, error) {
				return servers.ActiveMQOnJDBC(ctx, o.data, filepath.Join(c.installed, "jars/jdbc"),
					"jdbc:postgresql://"+address+"/leasemq?user=leasemq", javaFlags...)
			})
		},
	}
	// A server runs until its last workload has ended, so the order keeps few idle servers running. A JVM starts
	// with a single sender, which leaves the most CPU time to its compiler.
	return slices.Concat(
		workloads("sqs-single sqs sqs-batch sqs-64k sqs-json sqs-fifo", sectionBrokers, lease, elastic),
		workloads("stomp-single stomp stomp-64k", sectionBrokers, lease, rabbit, active, artemis),
		workloads("openwire", sectionBrokers, lease, active, artemis),
		// Artemis's last workload, because the queues remain.
		workloads("stomp-queues", sectionBrokers, lease, artemis),
		workloads("amqp amqp-pipelined openwire-transactions openwire-selectors", sectionBrokers, lease, active6),
		workloads(prefixed("slow-", nonPersistentWorkloads+" "+jmsBesideWorkloads), sectionBrokers,
			onSlowDisk(lease, active6)...),
		workloads("slow-stomp-sync slow-stomp slow-stomp-single", sectionBrokers,
			onSlowDisk(lease, rabbit, quorum, active, artemis)...),
		workloads("slow-mqtt-qos1 slow-mqtt-single", sectionBrokers, onSlowDisk(lease, natsSync)...),
		workloads("slow-cluster-stomp-32", sectionBrokers, onSlowDisk(leaseCluster, rabbitCluster)...),
		workloads("mqtt-qos0 mqtt-qos1 mqtt-fanin mqtt-idle", sectionBrokers, lease, mosquitto, nats),
		workloads("mqtt-fanout mqtt-qos2 mqtt-200 mqtt-2000 mqtt-single", sectionBrokers, lease, mosquitto),
		workloads(cleanSessionWorkloads+" mqtt-256k", sectionBrokers, lease, mosquitto),
		workloads("mqtt-qos0-topics mqtt-storm mqtt-storm-persistent", sectionBrokers, lease, mosquitto),
		workloads(prefixed("slow-", mqttBesideWorkloads+" mqtt-filters"), sectionBrokers,
			onSlowDisk(lease, mosquitto)...),
		workloads("cluster-stomp-64k cluster-stomp-32 cluster-stomp", sectionBrokers, leaseCluster, rabbitCluster),
		workloads("postgres-stomp-single postgres-stomp-sync postgres-stomp", sectionBrokers, leasePostgres, activePostgres),
	)
}

// rabbitMQ returns a contender that runs the RabbitMQ from .ci/compare or, if there is none, the one in Debian's package.
func (c *comparison) rabbitMQ(name, durability string, nodes int, args string) *contender {
	return &contender{
		name: name, durability: durability, reuse: true, args: "--login guest --passcode guest " + args,
		start: func(ctx context.Context, o *options) (*servers.Server, error) {
			program, err := exec.LookPath(filepath.Join(c.installed, "rabbitmq/bin/rabbitmq-server"))
			if err != nil {
				program = servers.DebianRabbitMQ
			}
			return servers.RabbitMQ(ctx, o.data, program, nodes)
		},
	}
}

// baselineSuite compares two LeaseMQ binaries.
func (c *comparison) baselineSuite() []workload {
	pair := func(args string, reuse bool) []*contender {
		return []*contender{
			{name: "current", binary: c.broker, args: args, reuse: reuse},
			{name: "baseline", binary: c.baseline, args: args, reuse: reuse},
		}
	}
	const beside = mqttBesideWorkloads + " " + jmsBesideWorkloads
	const standalone = "sqs sqs-batch sqs-64k sqs-json sqs-fifo sqs-single stomp stomp-64k stomp-single stomp-queues " +
		"openwire openwire-transactions openwire-selectors amqp amqp-pipelined " + nonPersistentWorkloads + " " +
		"mqtt-qos0 mqtt-qos0-topics mqtt-qos1 mqtt-qos2 mqtt-200 mqtt-2000 mqtt-single mqtt-fanin mqtt-fanout " +
		"mqtt-256k mqtt-clean-200 mqtt-clean-2000 mqtt-clean-fanout mqtt-storm mqtt-storm-persistent mqtt-filters " +
		beside
	const cluster = "cluster-sqs-single cluster-sqs-deep cluster-stomp-deep cluster-mqtt-deep cluster-stomp-32 " +
		"cluster-stomp-64k cluster-memory"
	list := workloads(standalone+" mqtt-idle", "", pair("", false)...)
	list = append(list, workloads(prefixed("slow-", standalone), "", onSlowDisk(pair("", false)...)...)...)
	list = append(list, workloads(cluster, "", pair("--cluster", true)...)...)
	list = append(list, workloads(prefixed("slow-cluster-", "sqs-single stomp-sync stomp-deep "+beside), "",
		onSlowDisk(pair("--cluster", true)...)...)...)
	return append(list, workloads("backlog", "", pair("", false)...)...)
}

// productionSuite measures LeaseMQ under conditions that production has and simple benchmarks lack.
func (c *comparison) productionSuite() []workload {
	lease := func(name, args, beside string) *contender {
		return &contender{name: name, binary: c.broker, args: args, beside: beside}
	}
	standalone := lease("Standalone", "", "")
	cluster := &contender{name: "Cluster", binary: c.broker, args: "--cluster", reuse: true}
	list := workloads("sqs stomp mqtt-qos1", "conditions",
		lease("Default", "", ""),
		lease("Cloud disk, 5 ms", "--disk cloud --disk-latency 5ms", ""),
		lease("Serial disk, 5 ms", "--disk serial --disk-latency 5ms", ""),
		lease("TLS and authentication", "--secure", ""))
	list = append(list, workloads("quiet", "latency", lease("Alone", "", ""),
		lease("Backlog at 50 MB/s", "", backlogSTOMP+" --rate 763"),
		lease("Backlog at full speed", "", backlogSTOMP))...)
	list = append(list, workloads("cluster-sqs-single cluster-sqs-deep cluster-stomp-deep cluster-mqtt-deep",
		"cluster", standalone, cluster)...)
	return append(list, workloads("backlog", "backlog", standalone)...)
}

// onlyLeaseMQWaits reports whether LeaseMQ waits for the disk in this workload while the other brokers do not.
func (w *workload) onlyLeaseMQWaits() bool {
	return !w.transient && slices.ContainsFunc(w.contenders, func(k *contender) bool { return k.skipsFsync })
}

// duration returns how long one run of the workload is measured.
func (w *workload) duration(base time.Duration) time.Duration {
	return time.Duration(float64(base) * cmp.Or(w.stretch, 1))
}
