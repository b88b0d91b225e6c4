package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/internal/testing/blockdev"
	"github.com/leasemq/broker/internal/wait"
)

// comparison is the state of the "compare" command.
type comparison struct {
	broker, baseline, installed string
	suite, pattern, args        string
	minRatio                    float64
	runs                        int
	runsGiven, suiteGiven       bool
	duration, jvmWarmup         time.Duration
	list, update                bool

	progress io.Writer
	running  map[*contender]*instance
}

// instance is a contender's running server and its temporary directory.
type instance struct {
	*servers.Server
	dir      *dataDir
	diskDirs []string
	warm     bool // The JVM has had its first warmup.
}

// compareCommand returns the "compare" command. See reconnectCommand for the exitCode argument.
func compareCommand(ctx context.Context, exitCode *int) *cobra.Command {
	c := &comparison{running: map[*contender]*instance{}}
	cmd := &cobra.Command{
		Use:   "compare",
		Short: "Compare LeaseMQ with other brokers or with another LeaseMQ binary",
		Long: "Start each broker on loopback, run the same workloads in alternating order and print the medians.\n" +
			"\"make compare\" installs the other brokers and runs this command with --update.",
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c.progress = cmd.ErrOrStderr()
			c.runsGiven = cmd.Flags().Changed("runs")
			c.suiteGiven = cmd.Flags().Changed("suite")
			list, err := c.selectWorkloads()
			if err != nil {
				return err
			}
			if c.list {
				for _, w := range list {
					cmd.Printf("%-40s%s\n", w.name, w.args)
				}
				return nil
			}
			*exitCode = exitError
			if list, err = c.skipUnavailable(list, blockdev.Available()); err != nil {
				return err
			}
			if c.installed, err = filepath.Abs(c.installed); err != nil {
				return err
			}
			outcomes, err := c.run(ctx, list)
			printOutcomes(cmd.OutOrStdout(), outcomes)
			if c.baseline != "" {
				printRatios(cmd.OutOrStdout(), outcomes)
				err = errors.Join(err, checkRatios(outcomes, c.minRatio))
			}
			if c.update {
				documented := slices.Concat(c.brokersSuite(), c.productionSuite())
				err = errors.Join(err, updateDocumentation(".", documented, outcomes))
			}
			return err
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.suite, "suite", "brokers",
		"brokers (other brokers), production (slow disk, TLS, tail latency and cluster) "+
			"or commits (concurrent durable sends)")
	f.StringVar(&c.baseline, "baseline", "",
		"compare with this LeaseMQ `BINARY`: on its own or, with --suite, as one more broker")
	f.Float64Var(&c.minRatio, "min-ratio", 0.95,
		"with --baseline, fail if a workload stays below this share of the baseline in up to three times --runs")
	f.StringVar(&c.args, "args", "", "add these `FLAGS` to every workload, such as \"--disk serial --warmup 10s\"")
	f.StringVar(&c.broker, "broker", "",
		"LeaseMQ `BINARY` to measure (default: broker, next to this program or in PATH)")
	f.StringVar(&c.pattern, "workloads", ".*", "run only the workloads whose whole name matches this `REGEXP`")
	f.BoolVar(&c.list, "list", false, "print the workloads instead of running them")
	f.IntVar(&c.runs, "runs", 3,
		"runs per workload and broker; the backlog and cluster-memory workloads run once unless this flag is given")
	f.DurationVar(&c.duration, "duration", 2*time.Second,
		"time to measure in each run, after a warmup of one eighth of that time")
	f.DurationVar(&c.jvmWarmup, "jvm-warmup", defaultJVMWarmup,
		"minimum time to warm up a JVM; the warmup continues until its rate is stable")
	f.StringVar(&c.installed, "installed", ".cache", "`DIR` in which .ci/compare installed the other brokers")
	f.BoolVar(&c.update, "update", false,
		"replace the rows of the completed workloads in the documentation; run this in the root of the repository")
	cmd.MarkFlagsMutuallyExclusive("baseline", "update")
	cmd.MarkFlagsMutuallyExclusive("args", "update")
	return cmd
}

// selectWorkloads checks the flags and returns the workloads to run.
func (c *comparison) selectWorkloads() (list []workload, err error) {
	switch {
	case c.runs < 1 || c.duration <= 0 || c.jvmWarmup < 0:
		return nil, errors.New("--runs and --duration must be positive, and --jvm-warmup must not be negative")
	case c.baseline != "" && !c.suiteGiven:
		list = c.baselineSuite()
	case c.suite == "brokers":
		list = c.brokersSuite()
	case c.suite == "production":
		list = c.productionSuite()
	case c.suite == "commits":
		list = workloads(commitWorkloads, "", &contender{name: "current", binary: c.broker})
	default:
		return nil, fmt.Errorf("invalid --suite %q: use brokers, production or commits", c.suite)
	}
	if c.baseline != "" && c.suiteGiven {
		addBaseline(list, c.baseline)
	}
	if c.baseline != "" {
		addTailLatency(list)
	}
	addArgs(list, c.args)
	if _, err := os.Stat(performancePage); c.update && err != nil {
		return nil, fmt.Errorf("--update must run in the root of the repository: %w", err)
	}
	pattern, err := regexp.Compile("^(?:" + c.pattern + ")$")
	if err != nil {
		return nil, fmt.Errorf("invalid --workloads: %w", err)
	}
	if list = slices.DeleteFunc(list, func(w workload) bool { return !pattern.MatchString(w.name) }); len(list) == 0 {
		return nil, fmt.Errorf("no workload matches %q: print the names with --list", c.pattern)
	}
	return list, nil
}

// skipUnavailable checks the workloads' flags. If there is a reason why slow devices are unavailable, it leaves out the
// workloads that need one.
func (c *comparison) skipUnavailable(list []workload, reason error) (rest []workload, err error) {
	for _, w := range list {
		needsDevice := false
		for _, k := range w.contenders {
			l, err := parseLoad(w.args, k, c.duration)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", w.name, err)
			}
			needsDevice = needsDevice || l.o.Disk.Kind != ""
		}
		if needsDevice && reason != nil {
			fmt.Fprintf(c.progress, "%s skipped: %v\n", w.name, reason)
			continue
		}
		rest = append(rest, w)
	}
	if len(rest) == 0 {
		return nil, reason
	}
	return rest, nil
}

// run measures the workloads. A contender that fails is marked in the outcome, and the error is returned at the end.
// An interrupted workload has no outcome.
func (c *comparison) run(ctx context.Context, list []workload) (outcomes []outcome, err error) {
	for i, w := range list {
		if ctx.Err() == nil {
			result, runErr := c.runAlternating(ctx, &w)
			if ctx.Err() == nil {
				outcomes = append(outcomes, result)
				err = errors.Join(err, runErr)
			}
		}
		for k := range c.running {
			needsContender := func(later workload) bool { return slices.Contains(later.contenders, k) }
			if !slices.ContainsFunc(list[i+1:], needsContender) {
				err = errors.Join(err, c.stop(k))
			}
		}
	}
	return outcomes, cmp.Or(ctx.Err(), err)
}

// runAlternating runs a workload in rounds of one run per contender. Each round starts with a different contender, so
// that a change in the machine's speed does not favor one of them. A contender that fails has no results for
// the workload, and sits out the remaining rounds.
func (c *comparison) runAlternating(ctx context.Context, w *workload) (out outcome, failures error) {
	out = outcome{
		Name:    w.name,
		Title:   w.title,
		Section: w.section,
		Metrics: w.metrics,
		Runs:    c.runs,
		Seconds: w.duration(c.duration).Seconds(),
		Machine: describeMachine(),
		Date:    today(),
	}
	for _, k := range w.contenders {
		out.Entries = append(out.Entries, entry{
			Name:       k.name,
			Durability: k.durability,
			Samples:    map[metric][]float64{},
		})
	}
	if w.slow && !c.runsGiven {
		out.Runs = 1
	}
	series := out.Runs
	for round := 0; round < out.Runs; round++ {
		for i := range w.contenders {
			i = (i + round) % len(w.contenders)
			k := w.contenders[i]
			e := &out.Entries[i]
			if e.Failed || ctx.Err() != nil {
				continue
			}
			start := time.Now()
			m, err := c.runOnce(ctx, w, k, round == 0)
			if err != nil || !k.reuse {
				err = errors.Join(err, c.stop(k))
			}
			e.Version = cmp.Or(e.Version, m.version)
			e.Warmup = cmp.Or(e.Warmup, m.warmup)
			e.Early = e.Early || m.early
			if err != nil {
				err = fmt.Errorf("%s, %s, run %d failed: %w", w.name, k.name, round+1, err)
				e.Failed = true
				e.Samples = nil
				failures = errors.Join(failures, err)
				fmt.Fprintln(c.progress, err)
				continue
			}
			values := m.values()
			for _, name := range w.metrics {
				e.Samples[name] = append(e.Samples[name], values[name])
			}
			fmt.Fprintf(c.progress, "%s, %s, run %d (%.1f s): %s: %s\n",
				w.name, k.name, round+1, time.Since(start).Seconds(), w.metrics[0], formatNumber(values[w.metrics[0]]))
			wait.For(ctx.Done(), w.rest)
		}
		mayRepeat := c.baseline != "" && round == out.Runs-1 && out.Runs < maxSeries*series
		if mayRepeat && out.below(c.minRatio) {
			out.Runs += series
		}
	}
	return out, failures
}

// runOnce runs a workload against a contender, whose server it starts if necessary.
func (c *comparison) runOnce(
	ctx context.Context, w *workload, k *contender, firstRound bool,
) (m measurement, err error) {
	duration := w.duration(c.duration)
	main, err := parseLoad(w.args, k, duration)
	if err != nil {
		return m, err
	}
	if c.running[k] == nil {
		if err := c.start(ctx, k, main.o); err != nil {
			return m, err
		}
	}
	server := c.running[k]
	m.version = server.Version
	if firstRound && k.jit && c.jvmWarmup > 0 {
		if m.warmup, err = c.warmUp(ctx, w, k); err != nil {
			return m, err
		}
	}
	mustWait := main.o.Disk.Kind != "" && !w.transient && !k.skipsFsync
	if firstRound && mustWait {
		if m.early, err = server.confirmsEarly(ctx, w, k, main.o); err != nil {
			return m, err
		}
		if m.early && k.start == nil {
			return m, errors.New("the broker does not wait for the disk")
		}
	}
	if w.before != "" {
		if m.before, err = server.run(ctx, w.before, k, duration); err != nil {
			return m, err
		}
	}
	var group errgroup.Group
	if beside := cmp.Or(w.beside, k.beside); beside != "" {
		group.Go(func() (err error) { m.beside, err = server.run(ctx, beside, k, duration); return err })
	}
	runtime.GC() // Free the previous run's buffers now, not during the measurement.
	m.result, err = main.runOn(ctx, server)
	if err := errors.Join(err, group.Wait()); err != nil {
		return m, err
	}
	if mustWait && m.confirmedWithin(main.o.Disk.Latency) {
		m.early = true
	}
	return m, nil
}

// run runs a command line, with the contender's flags, against the server.
func (s *instance) run(ctx context.Context, line string, k *contender, duration time.Duration) (*result, error) {
	l, err := parseLoad(line, k, duration)
	if err != nil {
		return nil, err
	}
	return l.runOn(ctx, s)
}

// confirmsEarly reports whether the server acknowledges a message sooner than its device can write. It raises the latency
// meanwhile, so that a server that is merely slow does not seem to wait.
func (s *instance) confirmsEarly(ctx context.Context, w *workload, k *contender, o *options) (bool, error) {
	const latency = 25 * time.Millisecond
	// Another broker gets the workload's clients, because ActiveMQ confirms early only if a consumer overtakes the disk.
	// With more in flight, queueing would hide an early confirmation, and nats-server would time out.
	// LeaseMQ also runs workloads that would take minutes to set up at this latency.
	line := w.args + " --window 1 --count 128"
	if k.start == nil {
		line = durableProducer(o.Protocol) + " --count 7"
	}
	if err := s.dir.setLatency(latency); err != nil {
		return false, err
	}
	res, err := s.run(ctx, line, k, time.Second)
	if err := errors.Join(err, s.dir.setLatency(o.Disk.Latency)); err != nil {
		return false, err
	}
	return res.confirmedWithin(latency), nil
}

// parseLoad parses a workload's command line, to which it adds the contender's flags and the duration.
func parseLoad(line string, k *contender, duration time.Duration) (loadCommand, error) {
	args := strings.Fields(line + " --spawn --drain 20s " + k.args)
	if args[0] == "stomp" {
		args = append(args, strings.Fields(k.stompArgs)...)
	}
	l := loadCommands()[args[0]]
	if err := l.cmd.ParseFlags(args[1:]); err != nil {
		return l, err
	}
	l.o.Duration = duration
	l.o.broker = k.binary
	l.o.skipCleanup = !k.reuse
	if !l.o.given("warmup") {
		l.o.Warmup = duration / 8
	}
	return l, errors.Join(l.driver.configure(), l.o.validate())
}

// runOn runs the load against a server. A failed verification is an error.
func (l loadCommand) runOn(ctx context.Context, server *instance) (*result, error) {
	l.o.address = server.Addresses[l.o.Protocol]
	l.o.pids = server.PIDs
	l.o.diskDirs = server.diskDirs
	res, err := runWorkload(ctx, l.o, l.driver)
	return res, cmp.Or(err, res.Check.err())
}

// start starts a contender's server in a new temporary directory.
func (c *comparison) start(ctx context.Context, k *contender, o *options) (err error) {
	dir, err := newDataDir(o, k.nodes...)
	if err != nil {
		return err
	}
	start := k.start
	if start == nil {
		start = spawnBroker
	}
	server := &instance{dir: dir, diskDirs: o.diskDirs}
	if server.Server, err = start(ctx, o); err != nil {
		return errors.Join(err, dir.remove())
	}
	c.running[k] = server
	if k.start == nil {
		server.Version = brokerVersion(ctx, o)
	}
	return nil
}

// stop stops a contender's server, if it is running, and deletes its data.
func (c *comparison) stop(k *contender) (err error) {
	server := c.running[k]
	if server == nil {
		return nil
	}
	delete(c.running, k)
	if k.start == nil && len(server.PIDs) != 1 {
		err = server.Stop() // A cluster's parent process must get the chance to stop the nodes.
	} else {
		server.Kill()
	}
	return errors.Join(err, server.dir.remove())
}
