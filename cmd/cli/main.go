// Package cli implements the broker command line. It builds the tree of commands from the packages below internal.
//
// Only some names of this package are stable; see "Compatibility" in [github.com/leasemq/broker].
package cli

import (
	"context"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/serve"
	"github.com/leasemq/broker/plugins"
)

// Main runs the broker's command line and exits the process. Only the given plugins are available. To add a plugin p to
// the standard ones, call:
//
//	cli.Main(append(broker.Standard(), p)...)
func Main(list ...plugins.Plugin) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(serve.GCPercent)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// The first signal cancels ctx, which starts a graceful shutdown. Remove the signal handler at that point, so that
	// a second signal kills the process.
	context.AfterFunc(ctx, stop)
	os.Exit(run(ctx, os.Args[1:], command.Streams{In: os.Stdin, Out: os.Stdout, Err: os.Stderr}, list...))
}

// run executes one command line and returns the exit code.
func run(ctx context.Context, args []string, std command.Streams, list ...plugins.Plugin) int {
	if err := serve.CheckPlugins(list); err != nil {
		command.PrintEscaped(std.Err, "broker: %v\n", err)
		return command.ExitUsage
	}
	root := newRootCommand(std, list)
	root.SetArgs(args)
	root.SetIn(std.In)
	root.SetOut(std.Out)
	root.SetErr(std.Err)
	cmd, err := root.ExecuteContextC(ctx)
	return command.Report(std.Err, cmd, err)
}
