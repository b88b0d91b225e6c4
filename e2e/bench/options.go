package main

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/internal/testing/blockdev"
	"github.com/leasemq/broker/internal/textfile"
)

// slowLatency is the time of a write that stands for network storage.
const slowLatency = 2 * time.Millisecond

// options holds the settings that all drivers share. The flag help describes them. Exported fields are
// copied into the JSON result, so credentials must stay unexported.
type options struct {
	Protocol     string        `json:"protocol"`
	Producers    int           `json:"producers"`
	Consumers    int           `json:"consumers"`
	Destinations int           `json:"destinations"` // Number of queues or topics.
	Fanout       bool          `json:"fanout"`       // Each consumer gets every message of its destination.
	Batch        int           `json:"batch"`
	Window       int           `json:"window"`
	Size         int           `json:"size"`
	Rate         float64       `json:"rate"`
	Count        int64         `json:"count"`
	Ahead        int           `json:"ahead"`
	Warmup       time.Duration `json:"warmup_ns"`
	Duration     time.Duration `json:"duration_ns"`
	Seed         uint64        `json:"seed"`
	Backlog      bool          `json:"backlog,omitempty"`
	FIFO         bool          `json:"fifo,omitempty"`
	Groups       int           `json:"groups,omitempty"`
	Selectors    bool          `json:"selectors,omitempty"` // The consumers of a destination get its messages in turn.
	JSON         bool          `json:"json_bodies,omitempty"`
	Idle         int           `json:"idle,omitempty"`
	HeartBeat    time.Duration `json:"heart_beat_ns,omitempty"`
	Subscribed   bool          `json:"subscribed,omitempty"`
	Memory       bool          `json:"memory,omitempty"`
	Sync         string        `json:"sync,omitempty"`
	TLS          bool          `json:"tls,omitempty"`
	Restricted   bool          `json:"restricted,omitempty"`
	Secure       bool          `json:"secure,omitempty"`
	Cluster      bool          `json:"cluster,omitempty"`

	Disk blockdev.Config `json:"disk,omitzero"` // The slow device for the server's data, if it has a kind.

	// If ordered is true, the benchmark checks that a consumer gets each producer's messages in the order sent.
	ordered        bool
	textBodies     bool // The protocol cannot carry arbitrary bytes.
	unacknowledged bool // The server does not acknowledge sends, so they have no latency.
	skipCleanup    bool // The server is discarded after the run, so its queues and sessions need not be deleted.
	prefix         string
	drain          time.Duration
	onSample       func() error // If set, it is called at the start and at the end of the measured interval.

	address    string // The server's host:port.
	pids       []int
	caFile     string
	tlsConfig  *tls.Config
	spawn      bool
	broker     string
	brokerArgs []string
	brokerEnv  []string
	data       string
	diskDirs   []string // A directory on each device that holds the server's data.

	output, outFile        string
	cpuProfile, memProfile string

	given func(flag string) bool // Reports whether a flag was set on the command line.
}

func (o *options) addCommonFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	o.Protocol = cmd.Name()
	o.given = f.Changed
	f.IntVar(&o.Size, "size", 200, "body size in bytes")
	f.BoolVar(&o.JSON, "json", false, "send JSON documents instead of random bodies")
	f.Float64Var(&o.Rate, "rate", 0,
		"total messages per second, sent on a fixed schedule (default: as fast as possible)")
	f.Int64Var(&o.Count, "count", 0, "send this many messages in total instead of running for --duration")
	f.IntVar(&o.Ahead, "ahead", o.Ahead, "maximum unconsumed messages per queue or topic; 0 for no limit")
	f.DurationVar(&o.Warmup, "warmup", time.Second, "time to run before measuring")
	f.DurationVar(&o.Duration, "duration", 10*time.Second, "time to measure")
	f.DurationVar(&o.drain, "drain", time.Minute,
		"report outstanding messages as lost after this long without progress")
	f.Uint64Var(&o.Seed, "seed", 1, "random seed for message bodies")
	f.StringVar(&o.prefix, "prefix", fmt.Sprintf("bench-%x", time.Now().UnixMicro()),
		"prefix of queue, topic and client names")
	f.StringVar(&o.data, "data", "", "data `DIR` of the broker (default: a temporary directory)")
	f.BoolVar(&o.Memory, "memory", false, "run the broker without a data directory")
	f.StringVar(&o.Sync, "sync", "commit", "fsync policy of the broker: commit, interval or never")
	f.StringVar((*string)(&o.Disk.Kind), "disk", "",
		"keep the data on a slow block device of this `KIND`, one per node: cloud or serial (needs root)")
	f.DurationVar(&o.Disk.Latency, "disk-latency", slowLatency, "time of each read and write, with --disk")
	f.StringVar(&o.Disk.FileSystem, "disk-fs", "ext4", "file system, with --disk: ext4 or xfs")
	f.StringVarP(&o.output, "output", "o", "table", "output `FORMAT`: table or json")
	f.StringVar(&o.outFile, "out", "", "also write the result as JSON to `FILE`")
	f.StringVar(&o.cpuProfile, "cpuprofile", "", "write a CPU profile of this process to `FILE`")
	f.StringVar(&o.memProfile, "memprofile", "", "write an allocation profile of this process to `FILE`")
	cmd.MarkFlagsMutuallyExclusive("data", "memory", "disk")
	cmd.MarkFlagsMutuallyExclusive("count", "duration")
	cmd.MarkFlagsMutuallyExclusive("count", "warmup")
}

// addServerFlags adds the flags that select a network server.
func (o *options) addServerFlags(cmd *cobra.Command, defaultTarget string) {
	f := cmd.Flags()
	f.StringVar(&o.address, "target", defaultTarget, "`ADDRESS` of a running server")
	f.IntSliceVar(&o.pids, "pid", nil,
		"process IDs of the target, whose CPU time and memory are summed (Linux)")
	f.BoolVar(&o.TLS, "tls", false, "connect to the target with TLS")
	f.StringVar(&o.caFile, "tls-ca", "", "trust the CA certificates in this PEM `FILE`; implies --tls")
	f.BoolVar(&o.spawn, "spawn", false, "start a broker for this run instead of using --target")
	f.StringVar(&o.broker, "broker", "",
		"`BINARY` to start; implies --spawn (default: broker, next to this program or in PATH)")
	f.BoolVar(&o.Restricted, "restricted", false,
		"give the spawned broker an ACL and quotas; compare with a run without them to measure their cost")
	f.BoolVar(&o.Secure, "secure", false,
		"make the spawned broker require TLS and authentication, with generated credentials")
	f.BoolVar(&o.Cluster, "cluster", false, "spawn two brokers and a witness, and connect to the primary")
	f.StringArrayVar(&o.brokerArgs, "broker-arg", nil, "extra `ARGUMENT` for the spawned broker; may be repeated")
}

// addQueueFlags adds the flags for drivers whose consumers poll for messages, such as SQS.
func (o *options) addQueueFlags(cmd *cobra.Command, defaultBatch int) {
	f := cmd.Flags()
	f.IntVar(&o.Destinations, "queues", 8, "number of queues")
	f.IntVar(&o.Batch, "batch", defaultBatch, "messages per request")
	f.BoolVar(&o.FIFO, "fifo", false, "use FIFO queues and verify the order within each message group")
	f.IntVar(&o.Groups, "groups", 16, "message groups per producer, with --fifo")
	f.BoolVar(&o.Backlog, "backlog", false, "send all --count messages first, then measure only their consumption")
}

// addPushFlags adds the flags for protocols in which the server pushes messages over a long-lived connection, such as
// STOMP and MQTT.
func (o *options) addPushFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	o.ordered = true
	f.IntVar(&o.Window, "window", 100, "maximum unacknowledged sends per connection")
	f.IntVar(&o.Idle, "idle", 0, "measure the cost of this many idle connections instead of sending messages")
	f.DurationVar(&o.HeartBeat, "heart-beat", 10*time.Second, "heartbeat interval, with --idle")
	f.BoolVar(&o.Subscribed, "subscribed", false, "give each connection its own subscription, with --idle")
}

// validate checks the parsed flags and fills in the settings that follow from them.
func (o *options) validate() error {
	var errs []error
	require := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	reject := func(when bool, reason string, flags ...string) {
		for _, name := range flags {
			require(!when || !o.given(name), "--%s %s", name, reason)
		}
	}
	o.spawn = o.spawn || o.broker != ""
	external := o.external()
	reject(external, "requires --spawn", "data", "memory", "sync", "broker-arg",
		"restricted", "secure", "cluster", "disk")
	reject(o.Disk.Kind == "", "requires --disk", "disk-latency", "disk-fs")
	reject(o.Cluster, "cannot be used with --cluster", "memory", "sync",
		"broker-arg", "restricted", "secure", "access-key")
	reject(o.Secure, "cannot be used with --secure", "access-key", "secret-key",
		"login", "passcode", "username", "password")
	reject(o.spawn, "cannot be used with --spawn", "target", "pid", "tls", "tls-ca")
	reject(!o.FIFO, "requires --fifo", "groups")
	reject(o.Idle == 0, "requires --idle", "heart-beat", "subscribed")
	reject(o.Idle > 0, "cannot be used with --idle", "producers", "consumers", "publishers", "subscribers",
		"queues", "topics", "window", "size", "rate", "count", "ahead")

	n := o.Destinations
	require(n > 0, "invalid number of queues or topics %d: use at least 1", n)
	require(o.Producers >= n && o.Producers <= maxProducers,
		"invalid number of producers %d: use %d (one per queue or topic) to %d", o.Producers, n, maxProducers)
	require(o.Consumers == 0 || o.Consumers >= n,
		"invalid number of consumers %d: use 0, or at least %d (one per queue or topic)", o.Consumers, n)
	require(!o.Fanout || o.Consumers%max(n, 1) == 0, "%d consumers cannot be spread evenly over %d topics",
		o.Consumers, n)
	require(o.Size >= stampBytes && o.Size <= maxBodyBytes, "invalid --size %d: use %d to %d",
		o.Size, stampBytes, maxBodyBytes)
	require(!o.JSON || o.Size >= minJSONBytes, "invalid --size %d: use at least %d with --json", o.Size, minJSONBytes)
	require(o.Window > 0 && o.Window <= maxWindow, "invalid --window %d: use 1 to %d", o.Window, maxWindow)
	require(o.Batch > 0, "invalid --batch %d: use at least 1", o.Batch)
	require(!o.FIFO || o.Groups > 0, "invalid --groups %d: use at least 1", o.Groups)
	require(o.Duration > 0 && o.drain > 0, "--duration and --drain must be positive")
	require(o.Rate >= 0 && o.Count >= 0 && o.Ahead >= 0 && o.Idle >= 0,
		"--rate, --count, --ahead and --idle must not be negative")
	canDrain := o.Count > 0 && o.Consumers > 0
	require(!o.Backlog || canDrain, "--backlog requires --count and consumers")
	require(o.Idle == 0 || o.spawn || len(o.pids) > 0, "--idle requires --spawn or --pid")
	validHeartBeat := o.HeartBeat >= time.Second && o.HeartBeat <= time.Hour
	require(o.Idle == 0 || validHeartBeat, "invalid --heart-beat %v: use 1s to 1h", o.HeartBeat)
	require(slices.Contains([]string{"commit", "interval", "never"}, o.Sync),
		"invalid --sync %q: use commit, interval or never", o.Sync)
	require(o.output == "table" || o.output == "json", "invalid --output %q: use table or json", o.output)

	if o.Disk.Kind == "" {
		o.Disk = blockdev.Config{}
	} else {
		errs = append(errs, o.Disk.Validate())
	}
	if external {
		_, _, err := net.SplitHostPort(o.address)
		require(err == nil, "invalid --target %q: specify a host and a port", o.address)
		o.Sync = "" // An external server's fsync policy is unknown, so omit it from the result.
	}
	if o.Idle > 0 {
		o.Producers = 0
		o.Consumers = o.Idle
		o.Destinations = o.Idle
	} else {
		o.HeartBeat = 0
		o.Subscribed = true
	}
	if o.caFile != "" {
		o.TLS = true
		pool, err := textfile.ReadCertPool(o.caFile)
		require(err == nil, "read --tls-ca: %w", err)
		o.tlsConfig = &tls.Config{RootCAs: pool}
	}
	return errors.Join(errs...)
}

// external reports whether the server was started by someone else.
func (o *options) external() bool { return !o.spawn && o.Protocol != "core" }

// destination returns the queue or topic name for the producer or consumer with the given index.
func (o *options) destination(index int) string {
	name := o.prefix + "-" + strconv.Itoa(index%o.Destinations)
	if o.FIFO {
		name += ".fifo"
	}
	return name
}

// copies returns how many times each message should be delivered.
func (o *options) copies() int {
	if o.Fanout {
		return o.consumersPerDestination()
	}
	return min(o.Consumers, 1)
}

func (o *options) consumersPerDestination() int { return o.Consumers / o.Destinations }
