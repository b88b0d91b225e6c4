package serve

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cluster/natsserver"
	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/node"
)

// Release identifies the binary in the banner, the log and the admin API.
type Release struct {
	Version, Revision string
}

// NewCommand returns the command that runs a node. The command exists under two names, so the caller passes the
// name: "broker" for the root command, or "serve" for the subcommand.
func NewCommand(std command.Streams, name string, settings *SettingFlags, build Release) *cobra.Command {
	var portsFile string
	cmd := &cobra.Command{
		Use:   name,
		Short: "Run a node; this is the default command",
		Long: "On SIGINT or SIGTERM, the node stops accepting requests, sends pending responses and exits; a second\n" +
			"signal exits immediately. SIGHUP reloads the configuration, like 'broker reload'.",
		Example: "  broker serve --data /var/lib/broker\n  broker serve --config broker.yaml --log-level debug",
		Args:    cobra.NoArgs,
	}
	settings.AddTo(cmd)
	cmd.Flags().StringVar(&portsFile, "ports-file", "",
		"write the listener addresses to `FILE` as JSON once all are bound")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		loaded, err := settings.LoadAndCheck(cmd, std.Err, logWarnings)
		if err != nil {
			return err
		}
		load := func() (*configs.Loaded, error) {
			next, err := settings.Load(cmd)
			if next.EmptyFile && !loaded.EmptyFile {
				return next, fmt.Errorf("%s is empty; to use no settings, leave a comment in it", settings.File)
			}
			logWarnings(std.Err, next)
			return next, err
		}
		return serve(cmd.Context(), loaded.Config, settings, load, build, portsFile, std.Err)
	})
	return cmd
}

// spareThreads reduces commit latency by raising GOMAXPROCS by two. It does nothing if the GOMAXPROCS environment
// variable is set.
//
// A goroutine needs one of the scheduler's GOMAXPROCS slots to run, and loses its slot while blocked in fsync. If all
// slots are busy when fsync returns, the acknowledgements to clients are delayed. Extra slots make this less likely.
//
// The drawback is that the runtime no longer adjusts GOMAXPROCS when a container's CPU limit changes.
var spareThreads = sync.OnceFunc(func() {
	const spare = 2
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + spare)
	}
})

// serve runs a node until ctx is canceled or the node fails. On SIGHUP, it calls load to reload the configuration.
func serve(
	ctx context.Context, cfg configs.Config, settings *SettingFlags, load func() (*configs.Loaded, error),
	build Release, portsFile string, stderr io.Writer,
) error {
	log, level := newLogger(cfg.Log, stderr)
	if os.Getenv("GOGC") == "" {
		tuning, stop := context.WithCancel(ctx)
		var tuner sync.WaitGroup
		tuner.Go(func() { tuneGC(tuning, cfg.Clustered()) })
		defer crash.Wait(&tuner)
		defer stop()
	}
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(node.RuntimeMemoryLimit(cfg.Node))
	}
	spareThreads()
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	if portsFile != "" {
		if err := RemoveStalePorts(portsFile); err != nil {
			return err
		}
	}
	systemd := newNotifier(cfg, log)
	systemd.starting()
	reloads := reloader{
		idle: make(chan *node.Node, 1), load: load, noFile: settings.noFile(), systemd: systemd, log: log, level: level,
	}
	running, err := broker.Run(ctx,
		func(o *node.Options) {
			o.Reload = reloads.reload
			o.PlanReload = reloads.plan
			o.Load = load
			o.Profiles = profiles()
			o.OnStandby = func(ctx context.Context, s *node.Standby) { reloads.onStandby(ctx, s, hangups) }
		},
		broker.FromConfig(cfg),
		broker.WithPlugins(settings.Plugins...),
		broker.WithClustering(natsserver.Start),
		broker.WithLogger(log),
		broker.WithBuild(build.Version, build.Revision),
	)
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		systemd.stopping()
		log.Info("stopped")
		return nil // stopped by a signal during startup
	}
	if errors.Is(err, broker.ErrFile) {
		return command.Fail(command.ExitUsage, err)
	}
	if err != nil {
		return settings.imported.explain(err)
	}
	defer settings.imported.saveToken(cfg, log)()
	if portsFile != "" {
		if err := WritePorts(portsFile, running.Addrs()); err != nil {
			_ = running.Close() // report the original error rather than an error from Close
			return err
		}
	}
	// The level is valid, and may have changed while the node was a standby.
	_ = level.UnmarshalText([]byte(running.Config().Log.Level))
	printBanner(stderr, build.Version, cfg, settings.Plugins, running.Addrs())
	log.Info("ready", append([]any{"version", build.Version, "storage", storageText(cfg)}, listenerAttrs(running)...)...)
	systemd.ready()
	context.AfterFunc(ctx, func() {
		systemd.stopping()
		log.Info("draining; a second signal exits immediately")
	})
	reloads.idle <- (*node.Node)(running)
	serving, stopped := context.WithCancel(context.Background())
	go reloads.onSignal(serving, hangups)
	err = running.Wait()
	systemd.stopping() // the node can also stop without a signal, after a failure
	stopped()
	select {
	case <-reloads.idle:
	case <-time.After(reloadWait):
		log.Warn("exiting with a configuration reload still in progress")
	}
	if err == nil {
		log.Info("stopped")
	}
	return err
}

// reloadWait bounds how long shutdown waits for a reload, which can hang on an unresponsive file system.
const reloadWait = time.Second

// reloader runs the reloads that SIGHUP and the admin API request, one at a time.
type reloader struct {
	idle    chan *node.Node // holds the node while it is running and no reload is in progress
	load    func() (*configs.Loaded, error)
	noFile  bool // the node was started without a configuration file
	systemd *notifier
	log     *slog.Logger
	level   *slog.LevelVar // of log
}

func (r reloader) onSignal(ctx context.Context, signals <-chan os.Signal) {
	for {
		select {
		case <-signals:
			_, _ = r.reload(ctx, false) // logs the outcome
		case <-ctx.Done():
			return
		}
	}
}

// onStandby is like onSignal for a node that waits for a shared directory. It also reports that state to systemd.
func (r reloader) onStandby(ctx context.Context, s *node.Standby, signals <-chan os.Signal) {
	r.systemd.waiting.Store(true)
	defer r.systemd.waiting.Store(false)
	r.systemd.ready()
	for {
		select {
		case <-signals:
			r.systemd.reloading()
			needRestart, err := s.Reload()
			r.report(adminapi.Reloaded{NeedRestart: needRestart}, err)
		case <-ctx.Done():
			return
		}
	}
}

func (r reloader) plan(ctx context.Context) (adminapi.ReloadPlan, error) {
	select {
	case n := <-r.idle:
		defer func() { r.idle <- n }()
		plan, err := n.PlanReload(r.load)
		plan.Result.NoFile = r.noFile
		return plan, err
	case <-ctx.Done():
		return adminapi.ReloadPlan{}, ctx.Err()
	}
}

// reload reloads the configuration. If the new one is invalid, the current one stays in effect.
func (r reloader) reload(ctx context.Context, confirmed bool) (outcome adminapi.Reloaded, err error) {
	select {
	case n := <-r.idle:
		defer func() { r.idle <- n }()
		r.systemd.reloading()
		var loaded *configs.Loaded
		outcome, err = n.ReloadFrom(func() (_ *configs.Loaded, err error) {
			loaded, err = r.load()
			return loaded, err
		}, confirmed)
		outcome.NoFile = r.noFile
		if slices.Contains(outcome.Changed, "log.level") {
			_ = r.level.UnmarshalText([]byte(loaded.Config.Log.Level)) // the reload has validated it
		}
	case <-ctx.Done():
		return outcome, ctx.Err()
	}
	r.report(outcome, err)
	return outcome, err
}

func (r reloader) report(outcome adminapi.Reloaded, err error) {
	if err != nil {
		r.log.Error("configuration reload failed", "error", err)
	} else if len(outcome.Errors) > 0 {
		r.log.Error("configuration reloaded only in part",
			"changed", strings.Join(outcome.Changed, ", "), "error", strings.Join(outcome.Errors, "; "))
	} else {
		r.log.Info("configuration reloaded", "changed", strings.Join(outcome.Changed, ", "))
	}
	if r.noFile {
		r.log.Info("no configuration file is in use")
	}
	if keys := outcome.NeedRestart; err == nil && len(keys) > 0 {
		r.log.Warn("configuration changes need a restart", "keys", strings.Join(keys, ", "))
	}
	r.systemd.reloaded(err, outcome.NeedRestart)
}

func newLogger(cfg configs.Log, w io.Writer) (*slog.Logger, *slog.LevelVar) {
	level := new(slog.LevelVar)
	// Ignore the error: the level was validated when the configuration was loaded.
	_ = level.UnmarshalText([]byte(cfg.Level))
	options := &slog.HandlerOptions{Level: level}
	if cfg.Format == "json" {
		return slog.New(slog.NewJSONHandler(printable.JSONWriter{To: w}, options)), level
	}
	return slog.New(slog.NewTextHandler(w, options)), level
}

// listenerAttrs returns the listener names and addresses as log attributes.
func listenerAttrs(node *broker.Node) []any {
	var args []any
	addrs := node.Addrs()
	for _, name := range command.SortedKeys(addrs) {
		args = append(args, name, addrs[name])
	}
	return args
}
