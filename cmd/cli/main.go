// Package cli implements the broker command line.
//
// Only some names of this package are stable; see "Compatibility" in [github.com/leasemq/broker].
package cli

import (
	"context"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"

	"github.com/leasemq/broker/plugins"
)

// gcPercent is the garbage collection target that the broker uses if the GOGC environment variable is not set. It is
// lower than Go's default of 100, which saves about 100 MiB of memory.
//
// Most of a large heap is storage caches and write buffers, which contain no pointers to scan, so the extra collections
// are cheap. For a small heap, tuneGC raises the target.
const gcPercent = 40

// Main runs the broker's command line and exits the process. Only the given plugins are available. To add a plugin p to
// the standard ones, call:
//
//	cli.Main(append(broker.Standard(), p)...)
func Main(list ...plugins.Plugin) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// The first signal cancels ctx, which starts a graceful shutdown. Remove the signal handler at that point, so that
	// a second signal kills the process.
	context.AfterFunc(ctx, stop)
	os.Exit(run(ctx, os.Args[1:], streams{os.Stdin, os.Stdout, os.Stderr}, list...))
}

// run executes one command line and returns the exit code.
func run(ctx context.Context, args []string, std streams, list ...plugins.Plugin) int {
	if err := checkPlugins(list); err != nil {
		printEscaped(std.err, "broker: %v\n", err)
		return exitUsage
	}
	root := newRootCommand(std, list)
	root.SetArgs(args)
	root.SetIn(std.in)
	root.SetOut(std.out)
	root.SetErr(std.err)
	cmd, err := root.ExecuteContextC(ctx)
	return report(std.err, cmd, err)
}
