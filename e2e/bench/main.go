// Command broker-bench is a load generator for SQS, STOMP, MQTT, OpenWire and AMQP servers and for the queue core.
//
// All protocols share the runner (runner.go). It paces the producers, checks the delivered messages and takes the
// measurements. Each protocol has a driver, which only sends and receives. The "compare" command (compare.go) runs
// the workloads in suites.go against several brokers. The "shards" command (shards.go) measures sharded clusters.
// The "growth" command (growth.go) measures capacity, and how costs grow with the stored state.
// The "startup" command (startup.go) compares the startup time and idle memory with those of ElasticMQ.
//
// See docs/contributing/benchmarks.md and docs/reference/performance.md for usage.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"runtime/pprof"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/internal/testing/blockdev"
)

// Exit codes, the same as those of the broker command.
const (
	exitOK            = 0
	exitError         = 1
	exitUsage         = 2
	exitCannotConnect = 4
)

func main() {
	blockdev.Main()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // A second signal ends the process without cleanup.
	os.Exit(run(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

// loadCommand is a command that generates load, together with the values that its flags set.
type loadCommand struct {
	cmd    *cobra.Command
	o      *options
	driver driver
}

// loadCommands returns a new command for each driver, by name.
func loadCommands() map[string]loadCommand {
	commands := map[string]loadCommand{}
	protocols := []func(*options) (*cobra.Command, driver){
		coreCommand, sqsCommand, stompCommand, mqttCommand, openWireCommand, amqpCommand,
	}
	for _, protocol := range protocols {
		o := &options{Batch: 1, Window: 1, Ahead: 1000}
		cmd, d := protocol(o)
		o.addCommonFlags(cmd)
		cmd.Args = cobra.NoArgs
		commands[cmd.Name()] = loadCommand{cmd, o, d}
	}
	return commands
}

// run executes a command line and returns the exit code.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	root := &cobra.Command{
		Use: "broker-bench",
		Long: "Benchmark LeaseMQ or any other SQS, STOMP, MQTT, OpenWire or AMQP 1.0 server.\n\n" +
			"The exit code is 1 if a request fails or a message is lost, duplicated, corrupt or out of order.",
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	code := exitUsage // Any error before the benchmark starts is a usage error.
	for _, w := range loadCommands() {
		cmd := w.cmd
		o := w.o
		d := w.driver
		cmd.RunE = func(*cobra.Command, []string) error {
			if err := errors.Join(d.configure(), o.validate()); err != nil {
				return err
			}
			code = exitError
			res, err := benchmark(ctx, o, d)
			if err != nil {
				return err
			}
			return errors.Join(res.write(stdout), res.Check.err())
		}
		root.AddCommand(cmd)
	}
	root.AddCommand(reconnectCommand(ctx, &code), compareCommand(ctx, &code),
		shardsCommand(ctx, &code), growthCommand(ctx, &code),
		startupCommand(ctx, &code))
	root.SetArgs(args)
	root.SetOut(stdout)
	root.SetErr(stderr)
	cmd, err := root.ExecuteC()
	if err == nil {
		return exitOK
	}
	fmt.Fprintf(stderr, "%s: %v\n", cmd.CommandPath(), err)
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return exitCannotConnect
	}
	return code
}

// benchmark prepares the server, runs the workload and cleans up.
func benchmark(ctx context.Context, o *options, d driver) (res *result, err error) {
	if o.data != "" {
		o.diskDirs = []string{o.data}
	} else if !o.Memory && !o.external() {
		var dir *dataDir
		if dir, err = newDataDir(o); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, dir.remove()) }()
	}
	if o.spawn {
		var b *servers.Server
		if b, err = spawnBroker(ctx, o); err != nil {
			return nil, err
		}
		defer func() {
			// Ctrl-C sends its signal to the spawned broker too, which can affect how the broker exits. Report an error
			// from stopping the broker only if the benchmark was not interrupted.
			if stopErr := b.Stop(); ctx.Err() == nil {
				err = errors.Join(err, stopErr)
			}
		}()
		o.address = b.Addresses[o.Protocol]
		o.pids = b.PIDs
	}
	if o.cpuProfile != "" {
		f, err := os.Create(o.cpuProfile)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return nil, err
		}
		defer pprof.StopCPUProfile()
	}
	if res, err = runWorkload(ctx, o, d); err != nil || o.memProfile == "" {
		return res, err
	}
	f, err := os.Create(o.memProfile)
	if err != nil {
		return nil, err
	}
	return res, errors.Join(pprof.Lookup("allocs").WriteTo(f, 0), f.Close())
}
