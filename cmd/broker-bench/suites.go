package main

import (
	"context"
	"os/exec"
	"strings"
	"time"

	"github.com/leasemq/broker/cmd/broker-bench/servers"
)

// A workload is a broker-bench command line that the "compare" command runs against several contenders.
type workload struct {
	name, title string
	args        string
	metrics     []metric // The first metric is the main one, which the README and the chart show.
	before      string   // A command line that runs on the same server before each run.
	stretch     int      // Multiplies --duration for a workload that needs more samples. Zero means 1.
	slow        bool     // The workload runs only once, unless --runs is given.

	section    string // The table in docs/performance.md that shows the results.
	contenders []*contender
}

// A contender is a broker in a particular configuration.
type contender struct {
	name       string
	durability string
	args       string // Flags that are added to the workload's command line.
	beside     string // A command line that runs on the same server during each run.

	// start starts another broker in the directory o.data. It is nil for LeaseMQ.
	start  func(ctx context.Context, o *options) (*servers.Server, error)
	binary string // The LeaseMQ binary. If it is empty, the default of --broker applies.
	// reuse keeps a server that starts slowly running between runs. Other servers are restarted for each run.
	reuse bool
	jit   bool // The server needs a long warmup after it starts.
}

// Command lines that several workloads share.
const (
	largeSTOMP   = "stomp --size 65536 --window 10"
	backlogSTOMP = largeSTOMP + " --consumers 0"
	singleSQS    = "sqs --senders 1 --receivers 1 --queues 1"
)

// workloads returns the named workloads, each with the given section and contenders.
func workloads(names, section string, contenders ...*contender) (list []workload) {
	rate := []metric{metricRate, metricCPU, metricSendP50}
	all := map[string]workload{
		"sqs":        {title: "SQS, 16 senders", args: "sqs"},
		"sqs-batch":  {title: "SQS, batches of 10", args: "sqs --batch 10"},
		"sqs-64k":    {title: "SQS, 64 KiB", args: "sqs --size 65536 --ahead 20"},
		"sqs-single": {title: "SQS, one sender", args: singleSQS},
		"sqs-deep":   {title: "SQS, 64 senders, batches of 10", args: "sqs --batch 10 --senders 64 --receivers 64"},

		"stomp":        {title: "STOMP, 4 producers", args: "stomp"},
		"stomp-64k":    {title: "STOMP, 64 KiB", args: largeSTOMP},
		"stomp-single": {title: "STOMP, one send at a time", args: "stomp --producers 1 --consumers 1 --queues 1 --window 1"},
		"stomp-deep":   {title: "STOMP, 4,000 in flight", args: "stomp --window 1000"},

		"mqtt-qos0":   {title: "MQTT QoS 0, 4 pairs", args: "mqtt --qos 0 --persistent=false"},
		"mqtt-qos1":   {title: "MQTT QoS 1, 4 pairs", args: "mqtt"},
		"mqtt-qos2":   {title: "MQTT QoS 2, 4 pairs", args: "mqtt --qos 2"},
		"mqtt-200":    {title: "MQTT QoS 1, 200 pairs", args: "mqtt --publishers 200 --subscribers 200 --topics 200 --window 2"},
		"mqtt-2000":   {title: "MQTT QoS 1, 2,000 pairs", args: "mqtt --publishers 2000 --subscribers 2000 --topics 2000 --window 2"},
		"mqtt-single": {title: "MQTT QoS 1, one send at a time", args: "mqtt --publishers 1 --subscribers 1 --topics 1 --window 1"},
		"mqtt-deep":   {title: "MQTT QoS 1, 4,000 in flight", args: "mqtt --window 1000"},
		"mqtt-idle":   {title: "MQTT, memory per idle connection", args: "mqtt --idle 5000 --subscribed", metrics: []metric{metricIdle}},

		"backlog": {
			title: "3 GB backlog of 64 KiB bodies", args: backlogSTOMP + " --count 46000", slow: true,
			metrics: []metric{metricWrites, metricRate, metricRSS},
		},
		"memory": {
			title: "64 KiB bodies, then small ones", before: largeSTOMP, args: "stomp", slow: true,
			metrics: []metric{metricRSSBefore, metricRSS},
		},
		"quiet": {
			title: "STOMP, 1,000 messages/s", args: "stomp --producers 1 --consumers 1 --queues 1 --window 1000 --rate 1000", stretch: 3,
			metrics: []metric{metricP50, metricP99, metricP999, metricBacklogRate},
		},
	}
	for name := range strings.FieldsSeq(names) {
		w := all[name]
		w.name, w.section, w.contenders = name, section, contenders
		if section == "cluster" {
			w.name = "cluster-" + name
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
	lease := &contender{name: "LeaseMQ", binary: c.broker, durability: "Default: fsync before each acknowledgement (MQTT QoS 0 has none)"}
	elastic := &contender{
		name: "ElasticMQ", durability: "Default: in memory only", reuse: true, jit: true,
		start: func(ctx context.Context, _ *options) (*servers.Server, error) {
			return servers.ElasticMQ(ctx, c.elasticMQ)
		},
	}
	active := &contender{
		name: "ActiveMQ", durability: "Persistent messages in KahaDB, with its default of fsync on each write", reuse: true, jit: true,
		start: func(ctx context.Context, o *options) (*servers.Server, error) {
			return servers.ActiveMQ(ctx, o.data, "-Xmx2g")
		},
	}
	rabbit := &contender{
		name: "RabbitMQ", durability: "Persistent messages in durable classic queues", reuse: true, args: "--login guest --passcode guest",
		start: func(ctx context.Context, o *options) (*servers.Server, error) {
			return servers.RabbitMQ(ctx, o.data, servers.FindRabbitMQ())
		},
	}
	mosquitto := &contender{
		name: "Mosquitto", durability: "Default: in memory only. Queue limits are off and `set_tcp_nodelay` is on",
		start: func(ctx context.Context, o *options) (*servers.Server, error) {
			program, err := exec.LookPath("mosquitto")
			if err != nil {
				program = servers.DebianMosquitto
			}
			return servers.Mosquitto(ctx, o.data, program, "max_inflight_messages 0", "max_queued_messages 0", "connection_messages false")
		},
	}
	list := workloads("sqs sqs-batch sqs-64k sqs-single", sectionBrokers, lease, elastic)
	list = append(list, workloads("stomp stomp-64k stomp-single", sectionBrokers, lease, rabbit, active)...)
	return append(list, workloads("mqtt-qos0 mqtt-qos1 mqtt-qos2 mqtt-200 mqtt-2000 mqtt-single mqtt-idle", sectionBrokers, lease, mosquitto)...)
}

// baselineSuite compares two LeaseMQ binaries.
func (c *comparison) baselineSuite() []workload {
	pair := func(args string, reuse bool) []*contender {
		return []*contender{
			{name: "current", binary: c.broker, args: args, reuse: reuse},
			{name: "baseline", binary: c.baseline, args: args, reuse: reuse},
		}
	}
	const standalone = "sqs sqs-batch sqs-64k stomp stomp-64k mqtt-qos0 mqtt-qos1 mqtt-qos2 mqtt-200 mqtt-2000 mqtt-idle"
	list := workloads(standalone, "", pair("", false)...)
	list = append(list, workloads("sqs-single sqs-deep stomp-deep mqtt-deep memory", "cluster", pair("--cluster", true)...)...)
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
		lease("Default", "", ""), lease("5 ms fsync", "--fsync-delay 5ms", ""), lease("TLS and authentication", "--secure", ""))
	list = append(list, workloads("quiet", "latency", lease("Alone", "", ""),
		lease("Backlog at 50 MB/s", "", backlogSTOMP+" --rate 763"), lease("Backlog at full speed", "", backlogSTOMP))...)
	list = append(list, workloads("sqs-single sqs-deep stomp-deep mqtt-deep", "cluster", standalone, cluster)...)
	return append(list, workloads("backlog", "backlog", standalone)...)
}

// duration returns how long one run of the workload is measured.
func (w *workload) duration(base time.Duration) time.Duration {
	return base * time.Duration(max(w.stretch, 1))
}
