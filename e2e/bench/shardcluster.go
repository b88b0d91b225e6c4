package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/internal/wait"
)

// shardCluster is a running "broker cluster demo --shards N".
type shardCluster struct {
	demo      *servers.Server
	dir       string
	nodes     []shardNode
	primaries []shardNode // Indexed by shard.
}

// shardNode is an entry of the demo's ports file.
type shardNode struct {
	Shard, PID              int
	Role, Admin, SQS, STOMP string
}

// withShards runs f on a new cluster. If logRate is positive, each log takes at most that many bytes per second.
func withShards(ctx context.Context, binary string, shards, logRate int, f func(*shardCluster) error) (err error) {
	c := &shardCluster{primaries: make([]shardNode, shards)}
	if c.dir, err = os.MkdirTemp("", "broker-bench-"); err != nil {
		return err
	}
	defer os.RemoveAll(c.dir)
	o := &options{broker: binary, brokerEnv: []string{fmt.Sprint("LEASEMQ_TEST_LOG_RATE=", logRate)}}
	ports := filepath.Join(c.dir, "nodes.json")
	args := []string{"cluster", "demo", "--shards", strconv.Itoa(shards), "--data", c.dir, "--ports-file", ports}
	if c.demo, err = startBroker(ctx, o, args, ports, &c.nodes); err != nil {
		return err
	}
	for _, n := range c.nodes {
		if n.Role == "primary" {
			c.primaries[n.Shard] = n
		}
	}
	return errors.Join(f(c), c.demo.Stop())
}

// withClusters is like withShards, for n separate clusters.
func withClusters(ctx context.Context, binary string, n, shards, logRate int, f func([]*shardCluster) error) error {
	if n == 0 {
		return f(nil)
	}
	return withShards(ctx, binary, shards, logRate, func(c *shardCluster) error {
		return withClusters(ctx, binary, n-1, shards, logRate, func(others []*shardCluster) error {
			return f(append(others, c))
		})
	})
}

// shardLoad is a workload on a sharded cluster.
type shardLoad struct {
	args   string // A command line of the "sqs" or "stomp" command.
	shards string // The "shards" setting of the queues, in JSON, or ownShard.
	placement
}

// placement chooses the shard to whose primary each client connects. Its functions get the client's index, and their
// results are taken modulo the number of shards.
type placement struct {
	name               string
	producer, consumer func(index int) int
}

// allAt places all clients at one shard.
func allAt(name string, shard int) placement {
	at := func(int) int { return shard }
	return placement{name, at, at}
}

// placedDriver passes each client to the driver for its shard.
type placedDriver struct {
	placement
	drivers []driver // Indexed by shard.
}

func (placedDriver) configure() error              { return nil }
func (placedDriver) setup(context.Context) error   { return nil } // See shardCluster.prepare.
func (placedDriver) cleanup(context.Context) error { return nil }

func (d placedDriver) connect(ctx context.Context, p *producer) (sender, error) {
	return d.drivers[d.producer(p.index)%len(d.drivers)].connect(ctx, p)
}

func (d placedDriver) subscribe(ctx context.Context, c *consumer) (func(), error) {
	return d.drivers[d.consumer(c.index)%len(d.drivers)].subscribe(ctx, c)
}

// prepare creates new queues for a workload, and returns the arguments for runWorkload.
func (c *shardCluster) prepare(
	ctx context.Context, w shardLoad, duration time.Duration,
) (o *options, d placedDriver, err error) {
	d.placement = w.placement
	args := fmt.Sprintf("%s --prefix bench-%x", w.args, time.Now().UnixMicro())
	for shard, n := range c.primaries {
		l, err := parseLoad(args, &contender{}, duration)
		if err != nil {
			return nil, d, err
		}
		o = l.o
		d.drivers = append(d.drivers, l.driver)
		o.address = map[string]string{"sqs": n.SQS, "stomp": n.STOMP}[o.Protocol]
		o.Warmup = duration / 3
		for i := 0; shard == 0 && i < o.Destinations; i++ {
			settings := `"shards":` + cmp.Or(w.shards, fmt.Sprintf("[%d]", i))
			if o.FIFO {
				settings += `,"fifo":true,"dedup_scope":"group"`
			}
			body := fmt.Sprintf(`{"name":%q,"settings":{%s}}`, o.destination(i), settings)
			if _, err := n.request(ctx, http.MethodPost, "/api/v1/queues", body); err != nil {
				return nil, d, err
			}
		}
		if err := l.driver.setup(ctx); err != nil {
			return nil, d, err
		}
	}
	for _, n := range c.nodes {
		o.pids = append(o.pids, n.PID)
	}
	return o, d, nil
}

// request calls the node's admin API and returns the body of the response.
func (n shardNode) request(ctx context.Context, method, path, body string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, "http://"+n.Admin+path, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= http.StatusMultipleChoices {
		err = fmt.Errorf("%s %s on shard %d: %s: %.300s", method, path, n.Shard, response.Status, text)
	}
	return string(text), err
}

// shardCounters holds cumulative counters. The slices are indexed by shard and describe the primaries.
type shardCounters struct {
	messages, logBytes, cpuSeconds []float64
	linkCalls                      float64 // Calls between all shards.
	machineSeconds                 float64 // CPU time of the whole machine.
}

func (c *shardCluster) counters(ctx context.Context) (s shardCounters, err error) {
	if proc, err := procfs.NewDefaultFS(); err == nil { // Without /proc, the machine's load is not reported.
		stat, _ := proc.Stat()
		t := stat.CPUTotal
		s.machineSeconds = t.User + t.Nice + t.System + t.IRQ + t.SoftIRQ
	}
	for _, n := range c.primaries { // Read the CPU times first, because the requests below can be slow.
		cpu, err := threadCPU(n.PID, "")
		if err != nil {
			return s, err
		}
		s.cpuSeconds = append(s.cpuSeconds, cpu.Seconds())
	}
	for _, n := range c.primaries {
		text, err := n.request(ctx, http.MethodGet, "/metrics", "")
		metric := func(name string) (value float64) {
			_, rest, _ := strings.Cut(text, "\n"+name)
			_, rest, _ = strings.Cut(rest, " ") // Skip the shard's label.
			if _, scanErr := fmt.Sscan(rest, &value); scanErr != nil && err == nil {
				err = fmt.Errorf("shard %d does not report %s; it may have failed over", n.Shard, name)
			}
			return value
		}
		s.linkCalls += sumSeries(text, "broker_shard_link_calls_total")
		s.messages = append(s.messages, metric("broker_messages_published_total"))
		s.logBytes = append(s.logBytes, metric("broker_cluster_appended_bytes_total"))
		if err != nil {
			return s, err
		}
	}
	return s, nil
}

// sumSeries adds up all series of a metric with labels, given in the Prometheus text format.
func sumSeries(text, name string) (sum float64) {
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, name+"{") {
			fields := strings.Fields(line)
			value, _ := strconv.ParseFloat(fields[len(fields)-1], 64)
			sum += value
		}
	}
	return sum
}

// idleCores returns the load of shard 0's primary without clients. It first waits as long as it measures.
func (c *shardCluster) idleCores(ctx context.Context, duration time.Duration) (_ float64, err error) {
	var cpu [2]time.Duration
	for i := range cpu {
		if err := wait.Sleep(ctx, duration); err != nil {
			return 0, err
		}
		if cpu[i], err = threadCPU(c.primaries[0].PID, ""); err != nil {
			return 0, err
		}
	}
	return (cpu[1] - cpu[0]).Seconds() / duration.Seconds(), nil
}

// shardResult is the outcome of one run on a sharded cluster. CPU times are in microseconds. Values per message are
// divided by the messages of the whole cluster.
type shardResult struct {
	rate                       float64 // Messages per second.
	greatestShare              float64 // Percentage of the messages that a shard has committed.
	logBytes, homeLogBytes     float64 // Per message.
	allCPU, linkCalls          float64 // Per message.
	busiestCPU                 float64 // Of one primary, divided by the messages of an average shard.
	idleCores                  float64 // See shardCluster.idleCores.
	machineCores, foreignCores float64 // Load of the machine, and the part that the benchmark did not cause.
}

// run measures a workload. A failed verification is an error.
func (c *shardCluster) run(ctx context.Context, w shardLoad, duration time.Duration) (shardResult, error) {
	o, d, err := c.prepare(ctx, w, duration)
	if err != nil {
		return shardResult{}, err
	}
	var before, after shardCounters
	o.onSample = func() (err error) {
		before = after
		after, err = c.counters(ctx)
		return err
	}
	res, err := runWorkload(ctx, o, d)
	if err := cmp.Or(err, res.Check.err()); err != nil {
		return shardResult{}, err
	}
	increase := func(from, to []float64) (each []float64, total float64) {
		for i := range to {
			each = append(each, to[i]-from[i])
			total = total + to[i] - from[i]
		}
		return each, total
	}
	messages, total := increase(before.messages, after.messages)
	logBytes, allLogBytes := increase(before.logBytes, after.logBytes)
	cpu, _ := increase(before.cpuSeconds, after.cpuSeconds)
	machine := (after.machineSeconds - before.machineSeconds) / res.Seconds
	return shardResult{
		rate:          res.PerSecond,
		linkCalls:     (after.linkCalls - before.linkCalls) / total,
		greatestShare: 100 * slices.Max(messages) / total,
		logBytes:      allLogBytes / total,
		homeLogBytes:  logBytes[0] / total,
		allCPU:        res.Cost.ServerCPU,
		busiestCPU:    1e6 * slices.Max(cpu) * float64(len(cpu)) / float64(res.Messages),
		machineCores:  machine, foreignCores: max(0, machine-res.Cost.ServerCores-res.Cost.ProcessCPU*res.PerSecond/1e6),
	}, nil
}

// runOnAll runs a workload on all clusters at once, and returns the result of the one with the busiest primary.
func runOnAll(ctx context.Context, clusters []*shardCluster, w shardLoad, duration time.Duration) (shardResult, error) {
	results := make([]shardResult, len(clusters))
	var running errgroup.Group
	for i, c := range clusters {
		running.Go(func() (err error) {
			results[i], err = c.run(ctx, w, duration)
			return err
		})
	}
	if err := running.Wait(); err != nil {
		return shardResult{}, err
	}
	slices.SortFunc(results, func(x, y shardResult) int { return cmp.Compare(y.busiestCPU, x.busiestCPU) })
	busiest := results[0]
	for _, other := range results[1:] {
		busiest.foreignCores = max(0, busiest.foreignCores-other.allCPU*other.rate/1e6)
	}
	return busiest, nil
}

// setPaused suspends or continues all processes of a shard.
func (c *shardCluster) setPaused(shard int, paused bool) (err error) {
	for _, n := range c.nodes {
		if n.Shard == shard {
			err = errors.Join(err, setPaused(n.PID, paused))
		}
	}
	return err
}
