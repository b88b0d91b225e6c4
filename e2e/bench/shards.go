package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/internal/wait"
)

// Workloads of the "shards" command. Client i uses queue i%shardQueues.
const (
	maxShards     = 4
	shardQueues   = 4
	standardLoad  = "sqs --batch 10 --queues 4 --senders 32 --receivers 32 --ahead 1000"
	fifoLoad      = standardLoad + " --fifo --groups 256"
	oneGroupLoad  = "sqs --batch 10 --queues 1 --senders 1 --receivers 4 --fifo --groups 1"
	stalledSQS    = "sqs --batch 10 --size 16384 --senders 64 --receivers 8 --ahead 0"
	stalledSTOMP  = "stomp --size 16384 --producers 16 --window 1000 --ahead 0"
	everyShard    = `"all"`
	ownShard      = "" // Queue i is on shard i.
	onlyShardOne  = "[1]"
	stallInterval = 100 * time.Millisecond // Time between two memory samples, and before clients reconnect.
)

// placements returns the ways to connect clients to shards. In the first, each queue has clients at every shard.
func placements() []placement {
	even := func(i int) int { return i / shardQueues }
	return []placement{
		{"Even", even, even},
		{"Apart", func(i int) int { return i }, func(i int) int { return i + 1 }},
		allAt("One node", 0),
	}
}

// shardBenchmark is the state of the "shards" command.
type shardBenchmark struct {
	broker              string
	runs, rate, logRate int
	batch               int
	duration            time.Duration
	out, progress       io.Writer
}

// shardsCommand returns the "shards" command. See reconnectCommand for the exitCode argument.
func shardsCommand(ctx context.Context, exitCode *int) *cobra.Command {
	b := &shardBenchmark{}
	parts := map[string]func(context.Context) error{
		"paced": b.paced, "capped": b.capped, "remote": b.remote, "stall": b.stall,
	}
	names := []string{"paced", "capped", "remote", "stall"}
	cmd := &cobra.Command{
		Use:   "shards [PART...]",
		Short: "Measure clusters of 1, 2 and 4 shards on this machine (Linux)",
		Long: "Start sharded clusters on loopback and print a Markdown table for each part. By default, all parts run:\n\n" +
			"  paced     CPU time per message on the busiest primary, with the same load for each shard\n" +
			"  capped    throughput when each shard's log is limited to --log-rate\n" +
			"  remote    CPU time of a message that is sent, received and deleted through another shard\n" +
			"  stall     memory of a node whose clients keep sending to a suspended shard",
		ValidArgs: names,
		Args:      cobra.OnlyValidArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if min(b.runs, b.rate, b.logRate) < 1 || b.duration <= 0 {
				return errors.New("--runs, --duration, --rate and --log-rate must be positive")
			}
			if len(args) == 0 {
				args = names
			}
			*exitCode = exitError
			b.out = cmd.OutOrStdout()
			b.progress = cmd.ErrOrStderr()
			for _, name := range args {
				fmt.Fprintf(b.out, "\n%s, on %s:\n\n", name, describeMachine())
				if err := parts[name](ctx); err != nil {
					return fmt.Errorf("%s: %w", name, err)
				}
			}
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&b.broker, "broker", "",
		"LeaseMQ `BINARY` to measure (default: broker, next to this program or in PATH)")
	f.IntVar(&b.runs, "runs", 3, "runs per workload; the tables show the median run")
	f.DurationVar(&b.duration, "duration", 3*time.Second,
		"time to measure in each run, after a warmup of one third of that time")
	f.IntVar(&b.rate, "rate", 60, "messages per second and shard in the runs with a fixed rate")
	f.IntVar(&b.batch, "batch", 1, "messages per request in the paced runs")
	f.IntVar(&b.logRate, "log-rate", 150_000, "bytes per second that each log takes in the capped runs")
	return cmd
}

// shardCase is a row of a table.
type shardCase struct {
	title string
	load  shardLoad
	shardResult
}

// measure runs the cases in turn, and gives each the result of its median run according to key. Each case
// runs on the given number of clusters at once.
func (b *shardBenchmark) measure(
	ctx context.Context, clusters, shards, logRate int, cases []shardCase, key func(shardResult) float64,
) error {
	results := make([][]shardResult, len(cases))
	return withClusters(ctx, b.broker, clusters, shards, logRate, func(all []*shardCluster) error {
		idleCores, err := all[0].idleCores(ctx, b.duration/3)
		if err != nil {
			return err
		}
		for run := range b.runs {
			for i, k := range cases {
				name := fmt.Sprintf("%d shards, %s, %s, run %d", shards, k.title, k.load.name, run+1)
				r, err := runOnAll(ctx, all, k.load, b.duration)
				if err != nil {
					return fmt.Errorf("%s: %w", name, err)
				}
				fmt.Fprintf(b.progress, "%s: %.0f/s, %.1f µs per message; other programs used %.2f cores\n",
					name, r.rate, r.allCPU, r.foreignCores)
				r.idleCores = idleCores
				results[i] = append(results[i], r)
				slices.SortFunc(results[i], func(x, y shardResult) int { return cmp.Compare(key(x), key(y)) })
				cases[i].shardResult = results[i][run/2]
			}
		}
		return nil
	})
}

// scaling describes a table that compares clusters of 1, 2 and 4 shards.
type scaling struct {
	// If sameTotal is set, smaller clusters run side by side, so that the machine always has maxShards shards. A busier
	// machine spends less CPU time per message, which would otherwise favor the largest cluster.
	sameTotal bool

	logRate int // Per shard. Zero means unlimited.
	cases   func(shards int) []shardCase
	key     func(shardResult) float64 // Selects the median run.
	header  []string
	cells   func(r, oneShard shardResult) []string
}

// scale prints a row for each kind of queue, placement and number of shards.
func (b *shardBenchmark) scale(ctx context.Context, s scaling) error {
	var titles []string
	rows := map[string]string{}
	oneShard := map[string]shardResult{}
	for _, shards := range []int{1, 2, maxShards} {
		cases := s.cases(shards)
		clusters := 1
		if s.sameTotal {
			clusters = maxShards / shards
		}
		if err := b.measure(ctx, clusters, shards, s.logRate, cases, s.key); err != nil {
			return err
		}
		for _, k := range cases {
			if shards == 1 {
				titles = append(titles, k.title)
				oneShard[k.title] = k.shardResult
				k.load.name = "-"
			}
			labels := []string{k.title, strconv.Itoa(shards), k.load.name}
			rows[k.title] += tableRow(append(labels, s.cells(k.shardResult, oneShard[k.title])...)...)
		}
	}
	fmt.Fprint(b.out, tableHeader(append([]string{"Queues", "Shards", "Clients"}, s.header...)...))
	for _, title := range titles {
		fmt.Fprint(b.out, rows[title])
	}
	return nil
}

// placedCases returns a case for each placement. With one shard, all placements are the same.
func placedCases(shards int, title, args, queueShards string, placements ...placement) (cases []shardCase) {
	if shards == 1 {
		placements = placements[:1]
	}
	for _, p := range placements {
		cases = append(cases, shardCase{title: title, load: shardLoad{args, queueShards, p}})
	}
	return cases
}

// pacedCases gives each shard the same message rate, four senders and four receivers.
func (b *shardBenchmark) pacedCases(shards int) []shardCase {
	load := func(queues int) string {
		return fmt.Sprintf("sqs --batch %d --rate %d --queues %d --senders %d --receivers %[4]d",
			b.batch, b.rate*shards, queues, 4*shards)
	}
	inTurn := func(i int) int { return i }
	perQueue := func(i int) int { return i / shards }
	even := placement{"Even", inTurn, inTurn}
	return slices.Concat(
		placedCases(shards, "Independent", load(shards), ownShard,
			placement{"At their queue", inTurn, inTurn}, placement{"Even", perQueue, perQueue}),
		placedCases(shards, "Partitioned", load(1), everyShard, even),
		placedCases(shards, "FIFO groups", load(1)+" --fifo --groups 256", everyShard, even),
	)
}

// paced compares the cost of a message below saturation. Throughput at full speed would only show that the shards share
// this machine's cores.
func (b *shardBenchmark) paced(ctx context.Context) error {
	return b.scale(ctx, scaling{
		sameTotal: true, cases: b.pacedCases, key: func(r shardResult) float64 { return r.busiestCPU },
		header: []string{
			"Messages/s", "Busiest primary's CPU per message (µs)", "Relative to one shard", "Idle part (µs)",
			"Relative without idle", "Link calls per message", "Greatest share (%)", "Busy cores",
		},
		cells: func(r, one shardResult) []string {
			idle := func(r shardResult) float64 { return 1e6 * r.idleCores / float64(b.rate) }
			return []string{
				formatNumber(r.rate), formatNumber(r.busiestCPU), formatNumber(r.busiestCPU / one.busiestCPU),
				formatNumber(idle(r)), formatNumber((r.busiestCPU - idle(r)) / (one.busiestCPU - idle(one))),
				formatNumber(r.linkCalls), formatNumber(r.greatestShare), formatNumber(r.machineCores),
			}
		},
	})
}

func cappedCases(shards int) []shardCase {
	// With more messages in flight per log, a commit would take too large a part of the run, and the backlog would
	// still be growing after the warmup.
	clients := fmt.Sprintf(" --senders %d --receivers %[1]d --ahead %d", 8*shards, 50*shards)
	return slices.Concat(
		placedCases(shards, "Standard", standardLoad+clients, everyShard, placements()...),
		placedCases(shards, "FIFO", fifoLoad+clients, everyShard, placements()...),
		placedCases(shards, "One FIFO group", oneGroupLoad, everyShard, placements()[1]),
	)
}

func (b *shardBenchmark) capped(ctx context.Context) error {
	return b.scale(ctx, scaling{
		logRate: b.logRate, cases: cappedCases, key: func(r shardResult) float64 { return r.rate },
		header: []string{"Messages/s", "Gain", "CPU per message (µs)", "Busy cores"},
		cells: func(r, one shardResult) []string {
			return []string{
				formatNumber(r.rate), formatNumber(r.rate / one.rate),
				formatNumber(r.allCPU), formatNumber(r.machineCores),
			}
		},
	})
}

// remote compares clients at the shard that holds their queues with clients at the home shard.
func (b *shardBenchmark) remote(ctx context.Context) error {
	var cases []shardCase
	for _, k := range []struct{ title, args string }{
		{"Full speed", standardLoad}, {"Fixed rate", fmt.Sprint(standardLoad, " --rate ", b.rate)},
	} {
		for _, p := range []placement{allAt("Local", 1), allAt("Remote", 0)} {
			cases = append(cases, shardCase{title: k.title, load: shardLoad{k.args, onlyShardOne, p}})
		}
	}
	if err := b.measure(ctx, 1, 2, 0, cases, func(r shardResult) float64 { return r.allCPU }); err != nil {
		return err
	}
	fmt.Fprint(b.out, tableHeader("Load", "Clients", "Messages/s", "CPU per message (µs)",
		"Relative to local", "Shard 0's log bytes per message"))
	for i, k := range cases {
		local := cases[i-i%2]
		fmt.Fprint(b.out, tableRow(k.title, k.load.name, formatNumber(k.rate), formatNumber(k.allCPU),
			formatNumber(k.allCPU/local.allCPU), fmt.Sprintf("%.3g", k.homeLogBytes)))
	}
	return nil
}

// stall suspends shard 1 while clients send to it through shard 0, and samples the memory of shard 0's primary.
func (b *shardBenchmark) stall(ctx context.Context) error {
	return withShards(ctx, b.broker, 2, 0, func(c *shardCluster) (err error) {
		var clients sync.WaitGroup
		var sent atomic.Int64
		ctx, cancel := context.WithCancel(ctx)
		defer clients.Wait()
		defer cancel()
		for _, args := range []string{stalledSQS, stalledSTOMP} {
			o, d, err := c.prepare(ctx, shardLoad{args, onlyShardOne, allAt("", 0)}, time.Hour)
			if err != nil {
				return err
			}
			clients.Go(func() {
				for wait.Sleep(ctx, stallInterval) == nil {
					// The first failed send ends the run, and all clients then reconnect.
					res, _ := runWorkload(ctx, o, d)
					sent.Add(res.Check.Sent)
				}
			})
		}
		defer func() { err = errors.Join(err, c.setPaused(1, false)) }()
		fmt.Fprint(b.out, tableHeader("Until (s)", "Shard 1", "Highest RSS of the entry node (MiB)"))
		states := append([]string{"Running"}, slices.Repeat([]string{"Suspended"}, 8)...)
		for period, state := range states {
			if err := c.setPaused(1, state == "Suspended"); err != nil {
				return err
			}
			var highest int64
			for began := time.Now(); time.Since(began) < b.duration; {
				u, err := readUsage(c.primaries[0].PID)
				if err != nil {
					return err
				}
				if err := wait.Sleep(ctx, stallInterval); err != nil {
					return err
				}
				highest = max(highest, u.RSS)
			}
			seconds := float64(period+1) * b.duration.Seconds()
			fmt.Fprint(b.out, tableRow(fmt.Sprint(seconds), state, strconv.FormatInt(highest>>20, 10)))
			fmt.Fprintf(b.progress, "%d sends attempted on connections that have ended\n", sent.Load())
		}
		return nil
	})
}
