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
	shardQueues   = 4
	standardLoad  = "sqs --batch 10 --queues 4 --senders 32 --receivers 32 --ahead 1000"
	fifoLoad      = standardLoad + " --fifo --groups 256"
	oneGroupLoad  = "sqs --batch 10 --queues 1 --senders 1 --receivers 4 --fifo --groups 1"
	stalledSQS    = "sqs --batch 10 --size 16384 --senders 64 --receivers 8 --ahead 0"
	stalledSTOMP  = "stomp --size 16384 --producers 16 --window 1000 --ahead 0"
	everyShard    = `"all"`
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
	duration            time.Duration
	out, progress       io.Writer
}

// shardsCommand returns the "shards" command. See reconnectCommand for the exitCode argument.
func shardsCommand(ctx context.Context, exitCode *int) *cobra.Command {
	b := &shardBenchmark{}
	parts := map[string]func(context.Context) error{
		"fixed": b.fixed, "uncapped": b.uncapped, "capped": b.capped, "remote": b.remote, "stall": b.stall,
	}
	names := []string{"fixed", "uncapped", "capped", "remote", "stall"}
	cmd := &cobra.Command{
		Use:   "shards [PART...]",
		Short: "Measure clusters of 1, 2 and 4 shards on this machine (Linux)",
		Long: "Start sharded clusters on loopback and print a Markdown table for each part. By default, all parts run:\n\n" +
			"  fixed     share of the messages, log bytes and CPU time at a fixed rate per shard\n" +
			"  uncapped  throughput at full speed\n" +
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
	f.IntVar(&b.rate, "rate", 200, "messages per second and shard in the runs with a fixed rate")
	f.IntVar(&b.logRate, "log-rate", 150_000, "bytes per second that each log takes in the capped runs")
	return cmd
}

// shardCase is a row of a table.
type shardCase struct {
	title string
	load  shardLoad
	shardResult
}

// measure runs the cases in turn, and gives each the result of its median run according to key.
func (b *shardBenchmark) measure(
	ctx context.Context, shards, logRate int, cases []shardCase, key func(shardResult) float64,
) error {
	results := make([][]shardResult, len(cases))
	return withShards(ctx, b.broker, shards, logRate, func(c *shardCluster) error {
		for run := range b.runs {
			for i, k := range cases {
				name := fmt.Sprintf("%d shards, %s, %s, run %d", shards, k.title, k.load.name, run+1)
				r, err := c.run(ctx, k.load, b.duration)
				if err != nil {
					return fmt.Errorf("%s: %w", name, err)
				}
				fmt.Fprintf(b.progress, "%s: %.0f/s, %.1f µs per message; other programs used %.2f cores\n",
					name, r.rate, r.allCPU, r.foreignCores)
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
	rate, logRate int                       // Per shard. Zero means unlimited.
	key           func(shardResult) float64 // Selects the median run.
	header        []string
	cells         func(r, oneShard shardResult) []string
}

// scale prints a row for each kind of queue, placement and number of shards.
func (b *shardBenchmark) scale(ctx context.Context, s scaling) error {
	var titles []string
	rows := map[string]string{}
	oneShard := map[string]shardResult{}
	for _, shards := range []int{1, 2, 4} {
		var cases []shardCase
		add := func(title, args string, placements []placement) {
			// With one shard, all placements are the same.
			for _, p := range placements[:min(len(placements), 2*shards-1)] {
				cases = append(cases, shardCase{
					title: title,
					load:  shardLoad{fmt.Sprint(args, " --rate ", s.rate*shards), everyShard, p},
				})
			}
		}
		clients := ""
		if s.logRate > 0 {
			// With more messages in flight per log, a commit would take too large a part of the run, and the backlog would
			// still be growing after the warmup.
			clients = fmt.Sprintf(" --senders %d --receivers %[1]d --ahead %d", 8*shards, 50*shards)
		}
		add("Standard", standardLoad+clients, placements())
		add("FIFO", fifoLoad+clients, placements())
		if s.logRate > 0 {
			add("One FIFO group", oneGroupLoad, placements()[1:2])
		}
		if err := b.measure(ctx, shards, s.logRate, cases, s.key); err != nil {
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

func (b *shardBenchmark) fixed(ctx context.Context) error {
	return b.scale(ctx, scaling{
		rate: b.rate, key: func(r shardResult) float64 { return r.busiestCPU },
		header: []string{
			"Messages/s", "Share of a shard (%)", "Log bytes per message",
			"Busiest primary's CPU per message (µs)", "Projected gain",
		},
		cells: func(r, one shardResult) []string {
			share := fmt.Sprintf("%.1f to %.1f", r.leastShare, r.greatestShare)
			return []string{
				formatNumber(r.rate), share, formatNumber(r.logBytes), formatNumber(r.busiestCPU),
				formatNumber(one.busiestCPU / r.busiestCPU),
			}
		},
	})
}

func (b *shardBenchmark) uncapped(ctx context.Context) error { return b.throughput(ctx, 0) }
func (b *shardBenchmark) capped(ctx context.Context) error   { return b.throughput(ctx, b.logRate) }

func (b *shardBenchmark) throughput(ctx context.Context, logRate int) error {
	return b.scale(ctx, scaling{
		logRate: logRate, key: func(r shardResult) float64 { return r.rate },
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
	if err := b.measure(ctx, 2, 0, cases, func(r shardResult) float64 { return r.allCPU }); err != nil {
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
