package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"text/tabwriter"
	"time"

	"github.com/prometheus/procfs"
	"github.com/spf13/cobra"

	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/internal/wait"
)

// devImageHost is a loopback address that other servers are unlikely to use. The entry script's ports are fixed.
const devImageHost = "127.45.66.1"

// startupBenchmark is the state of the "startup" command.
type startupBenchmark struct {
	broker, entrypoint, installed string
	runs                          int
	idle                          time.Duration
}

// startupSamples holds one server's measurements, with an element for each run.
type startupSamples struct {
	milliseconds, residentMiB, anonymousMiB []float64
}

// startupCommand returns the "startup" command. See reconnectCommand for the exitCode argument.
func startupCommand(ctx context.Context, exitCode *int) *cobra.Command {
	b := &startupBenchmark{}
	cmd := &cobra.Command{
		Use:   "startup",
		Short: "Compare the startup time and idle memory with those of ElasticMQ",
		Long: "Start LeaseMQ with the entry script of the development image, and ElasticMQ on the JVM, in alternating order.\n" +
			"Print the median time until CreateQueue succeeds, and the median resident memory of all of a server's processes.\n" +
			"Run this on Linux, in the root of the repository, after \".ci/jars elasticmq\".",
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if runtime.GOOS != "linux" {
				return errors.New("this benchmark requires Linux")
			}
			if b.runs < 1 || b.idle < 0 {
				return errors.New("--runs must be positive, and --idle must not be negative")
			}
			*exitCode = exitError
			return b.run(ctx, cmd.OutOrStdout())
		},
	}
	f := cmd.Flags()
	f.StringVar(&b.broker, "broker", "",
		"LeaseMQ `BINARY` to measure (default: broker, next to this program or in PATH)")
	f.StringVar(&b.entrypoint, "entrypoint", "deploy/dev/docker-entrypoint.sh",
		"entry `SCRIPT` of the development image")
	f.StringVar(&b.installed, "installed", ".cache", "`DIR` in which .ci/jars installed ElasticMQ")
	f.IntVar(&b.runs, "runs", 5, "starts per server")
	f.DurationVar(&b.idle, "idle", 5*time.Second, "time between the first request and the memory measurement")
	return cmd
}

func (b *startupBenchmark) run(ctx context.Context, out io.Writer) error {
	dir, err := os.MkdirTemp("", "broker-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := b.linkBroker(dir); err != nil {
		return fmt.Errorf("find broker (choose the binary with --broker): %w", err)
	}
	startLeaseMQ := func() (*servers.Server, error) { return b.startEntrypoint(dir) }
	startElasticMQ := func() (*servers.Server, error) {
		return servers.ElasticMQ(ctx, filepath.Join(b.installed, "jars/elasticmq"))
	}
	var ours, theirs startupSamples
	for range b.runs {
		if err := ours.measure(ctx, startLeaseMQ, b.idle); err != nil {
			return fmt.Errorf("measure LeaseMQ: %w", err)
		}
		if err := theirs.measure(ctx, startElasticMQ, b.idle); err != nil {
			return fmt.Errorf("measure ElasticMQ: %w", err)
		}
	}
	table := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	row := func(name, unit string, ours, theirs float64) {
		fmt.Fprintf(table, "%s\t%.0f %s\t%.0f %s\t%.1f\n", name, ours, unit, theirs, unit, theirs/ours)
	}
	fmt.Fprintln(table, "\tLeaseMQ\tElasticMQ (JVM)\tratio")
	row("first request", "ms", median(ours.milliseconds), median(theirs.milliseconds))
	row("idle memory, resident", "MiB", median(ours.residentMiB), median(theirs.residentMiB))
	row("idle memory, anonymous", "MiB", median(ours.anonymousMiB), median(theirs.anonymousMiB))
	return table.Flush()
}

// linkBroker makes the binary available in dir, under the name that the entry script calls.
func (b *startupBenchmark) linkBroker(dir string) error {
	path, err := exec.LookPath(brokerBinary(&options{broker: b.broker}))
	if err != nil {
		return err
	}
	if path, err = filepath.Abs(path); err != nil {
		return err
	}
	return os.Symlink(path, filepath.Join(dir, "broker"))
}

// startEntrypoint starts the broker in dir as the development image does, except that it listens on loopback.
func (b *startupBenchmark) startEntrypoint(dir string) (*servers.Server, error) {
	const address = devImageHost + ":9324"
	if conn, err := net.Dial("tcp", address); err == nil {
		conn.Close()
		return nil, fmt.Errorf("another server is listening on %s: stop it first", address)
	}
	cmd := exec.Command("bash", b.entrypoint)
	cmd.Env = []string{"PATH=" + dir + ":" + os.Getenv("PATH"), "BROKER_DEV=true", "BROKER_LISTEN=" + devImageHost}
	s, err := servers.Start(cmd)
	if err != nil {
		return nil, err
	}
	s.Addresses["sqs"] = address
	return s, nil
}

// measure starts and stops a server once, and records the result.
func (samples *startupSamples) measure(
	ctx context.Context, start func() (*servers.Server, error), idle time.Duration,
) error {
	began := time.Now()
	s, err := start()
	if err != nil {
		return err
	}
	defer func() { _ = s.Stop() }() // A JVM's exit code after SIGTERM is not 0.
	if err := s.Await(ctx, func() bool { return createsQueue(s.Addresses["sqs"]) }); err != nil {
		return err
	}
	elapsed := time.Since(began)
	if !wait.For(ctx.Done(), idle) {
		return ctx.Err()
	}
	resident, anonymous, err := processTreeMemory(s.PIDs[0])
	if err != nil {
		return err
	}
	samples.milliseconds = append(samples.milliseconds, elapsed.Seconds()*1000)
	samples.residentMiB = append(samples.residentMiB, float64(resident)/(1<<20))
	samples.anonymousMiB = append(samples.anonymousMiB, float64(anonymous)/(1<<20))
	return nil
}

// createsQueue reports whether a CreateQueue request succeeds.
func createsQueue(address string) bool {
	client := http.Client{Timeout: time.Minute}
	response, err := client.PostForm("http://"+address, map[string][]string{
		"Action":    {"CreateQueue"},
		"QueueName": {"first"},
	})
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// processTreeMemory returns the resident bytes of a process and all its descendants. The anonymous bytes are the part that
// excludes mapped files, such as the executable.
func processTreeMemory(root int) (resident, anonymous uint64, err error) {
	all, err := procfs.AllProcs()
	if err != nil {
		return 0, 0, err
	}
	children := map[int][]int{}
	statuses := map[int]procfs.ProcStatus{}
	for _, p := range all {
		stat, statErr := p.Stat()
		status, statusErr := p.NewStatus()
		if statErr == nil && statusErr == nil { // These calls fail if the process has just exited.
			children[stat.PPID] = append(children[stat.PPID], p.PID)
			statuses[p.PID] = status
		}
	}
	if statuses[root].VmRSS == 0 {
		return 0, 0, fmt.Errorf("process %d has exited", root)
	}
	for pending := []int{root}; len(pending) > 0; pending = pending[1:] {
		pid := pending[0]
		resident += statuses[pid].VmRSS
		anonymous += statuses[pid].RssAnon
		pending = append(pending, children[pid]...)
	}
	return resident, anonymous, nil
}
