package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/dirlock"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/metric"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/node/internal/filewatch"
	"github.com/leasemq/broker/plugins"
)

const (
	// lockPollInterval is how often a standby tries the lock. A blocking call could not be canceled.
	lockPollInterval = 50 * time.Millisecond
	// standbyDelay is how long a node waits for the lock before it binds its admin ports as a standby. A broker that has just
	// got the lock may have the same ports, and must be first.
	standbyDelay = 500 * time.Millisecond
	// portTimeout is how long a new primary waits for a port. The kernel may release a killed process's lock before its sockets.
	portTimeout = 5 * time.Second
)

// Standby is a node that waits for the lock of a shared data directory. It has no store, client listeners or running plugins.
// It follows changes to its configuration, because a promotion with old files would undo what the primary has applied.
type Standby struct {
	node *Node

	mu          sync.Mutex
	config      configs.Config // the last valid configuration
	needRestart []string       // keys whose changes config omits
}

// lockSharedDir returns once the node holds the lock of its shared data directory, or n.ctx is canceled.
func (n *Node) lockSharedDir() error {
	path := filepath.Clean(n.config.Storage.Dir) // as package storage does
	if err := dirlock.CheckFileSystem(path); err != nil {
		return fmt.Errorf("storage.shared: %w", err)
	}
	if err := fsync.MkdirAll(path); err != nil {
		return fmt.Errorf("create data directory: %w", err)
	}
	dir, err := dirlock.Open(path)
	if err != nil {
		return err
	}
	n.dirLock = dir
	n.store.options.SharedDir = dir
	var standby *Standby
	if err = dir.TryLock(dirlock.Write); errors.Is(err, dirlock.ErrLocked) {
		standby = &Standby{node: n, config: n.config}
		n.declared.version.own.Joined = true
		n.declared.version.ageByFile(n.config)
		err = standby.wait(dir)
	}
	n.declared.version.force = standby == nil // like any start of a standalone broker
	if err != nil {
		return err
	}
	n.log.Info("locked the shared data directory", "role", "primary", "dir", path)
	if err := n.bindAsPrimary(adminListeners(n.config.Admin), n.adminSockets); err != nil || standby == nil {
		return err
	}
	return standby.promote()
}

// bindAsPrimary is like bind. On a shared directory, it gives the former primary time to release the ports.
func (n *Node) bindAsPrimary(list []plugins.Listener, into sockets) error {
	for deadline := time.Now().Add(portTimeout); ; {
		err := n.bind(n.ctx, list, into)
		if !n.config.Storage.Shared || !errors.Is(err, syscall.EADDRINUSE) || time.Now().After(deadline) {
			return err
		}
		if err := wait.Sleep(n.ctx, lockPollInterval); err != nil {
			return err
		}
	}
}

// wait serves as a standby until it has locked dir.
//
// A standby must not poll any path through dir. On GFS2, each lookup takes a cluster lock that the primary then needs for
// its next rename. If this host is unreachable by then, some kernels crash on the primary's host.
func (s *Standby) wait(dir *dirlock.Dir) error {
	ctx, cancel := context.WithCancel(s.node.ctx)
	var running sync.WaitGroup
	defer crash.Wait(&running)
	defer cancel()
	for waited := time.Duration(0); ; waited += lockPollInterval {
		if waited == standbyDelay {
			if err := s.start(ctx, &running); err != nil {
				return err
			}
		}
		if err := wait.Sleep(ctx, lockPollInterval); err != nil {
			return err
		}
		if err := dir.TryLock(dirlock.Write); !errors.Is(err, dirlock.ErrLocked) {
			return cmp.Or(dir.CheckPath(), err)
		}
	}
}

// start serves the admin listeners and watches the files until ctx is canceled.
func (s *Standby) start(ctx context.Context, running *sync.WaitGroup) error {
	n := s.node
	server, err := admin.New(nil, admin.Options{
		Logger:       n.log,
		Memory:       n.memory.clients,
		Access:       n.config.Admin,
		AllowedHosts: n.config.AllowedHosts,
	})
	if err != nil {
		return err
	}
	metrics := prometheus.NewRegistry()
	metrics.MustRegister(prometheus.CollectorFunc(func(ch chan<- prometheus.Metric) { collectStandby(ch, 1) }))
	attrs := []any{"role", "standby", "dir", n.config.Storage.Dir}
	for _, l := range adminListeners(n.config.Admin) {
		if err := n.bind(ctx, []plugins.Listener{l}, n.adminSockets); errors.Is(err, syscall.EADDRINUSE) {
			n.log.Warn("port is in use; give each broker its own port to monitor the standby",
				"listener", l.Name, "address", l.Address)
			continue
		} else if err != nil {
			return err
		}
		attrs = append(attrs, l.Name, n.addrs[l.Name])
		ln := n.secure(l, n.adminSockets[l.Name].Listener(nil))
		running.Go(func() {
			if err := server.ServeStandby(ctx, ln, metrics); err != nil && ctx.Err() == nil {
				n.log.Error("listener failed", "listener", l.Name, "error", err)
			}
		})
	}
	n.log.Info("waiting as a standby for the lock of the shared data directory", attrs...)
	book := n.newAddressBook()
	running.Go(func() { book.exchange(ctx, false) })
	running.Go(func() { s.watchFiles(ctx) })
	if n.opts.OnStandby != nil {
		running.Go(func() { n.opts.OnStandby(ctx, s) })
	}
	return nil
}

func collectStandby(ch chan<- prometheus.Metric, value int) {
	metric.Gauge(ch, "broker_storage_standby",
		"1 while this broker waits for a shared data directory, and 0 while it holds the lock.", value)
}

func (s *Standby) watchFiles(ctx context.Context) {
	paths := func() []string {
		s.mu.Lock()
		defer s.mu.Unlock()
		return configPaths(s.config)
	}
	seen := map[string]filewatch.Sum{}
	filewatch.Run(ctx, s.node.log, paths, func(settled map[string]filewatch.Sum) {
		before := maps.Clone(seen)
		maps.Copy(seen, settled)
		if maps.Equal(before, seen) {
			return
		}
		if _, err := s.Reload(); err != nil {
			s.node.log.Error("configuration reload failed", "error", err)
		}
	})
}

// configPaths lists the configuration file and the files that it refers to.
func configPaths(c configs.Config) (paths []string) {
	if c.Path() != "" {
		paths = append(paths, c.Path())
	}
	for _, f := range c.Files() {
		paths = append(paths, f.Path)
	}
	return paths
}

// isStream reports whether path is a pipe or a device, which cannot be read twice.
func isStream(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.Mode().IsRegular() && !info.IsDir()
}

// Reload reads the configuration and its files again. The last valid version of each stays in effect. It returns the keys of
// the changed settings that need a restart.
func (s *Standby) Reload() (needRestart []string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	err = errors.Join(s.readConfig(), s.readFiles())
	return s.needRestart, err
}

func (s *Standby) readConfig() error {
	n := s.node
	if n.opts.Load == nil || slices.ContainsFunc(configPaths(s.config), isStream) {
		return s.readSecrets()
	}
	loaded, err := n.opts.Load()
	if err == nil {
		next := loaded.Config.With()
		_, _, needRestart := n.reloads.merge(next, nil)
		for _, f := range next.Fields() {
			if !n.reloads.reloadable[f.Key] {
				next.Adopt(f, n.config)
			}
		}
		if err = loaded.Locate(s.adopt(next)); err == nil {
			s.needRestart = needRestart
			n.declared.set(next, n.plugins)
			n.declared.version.ageByFile(next)
			return nil
		}
	}
	return errors.Join(err, s.readSecrets())
}

// readSecrets updates the secrets that come from files, without reading the configuration file.
func (s *Standby) readSecrets() (errs error) {
	for _, f := range s.config.Files() {
		if !s.node.reloads.reloadable[f.Setting.Key] || isStream(f.Path) {
			continue
		}
		next, err := s.config.Reread(f)
		if err == nil {
			err = s.adopt(next)
		}
		errs = errors.Join(errs, err)
	}
	return errs
}

// adopt makes c the configuration for the promotion, if it is valid.
func (s *Standby) adopt(c configs.Config) error {
	if err := Check(&configs.Loaded{Config: c}, s.node.opts.Plugins); err != nil {
		return err
	}
	s.config = c
	return nil
}

func (s *Standby) readFiles() error {
	if slices.ContainsFunc(s.config.Files(), func(f configs.File) bool { return isStream(f.Path) }) {
		return errors.New("a standby cannot reread a pipe or a device; use regular files")
	}
	return errors.Join(s.node.files.reloadCertificates(), s.node.readDefinitions(s.config, map[string]bool{}))
}

// promote gives the node the current configuration. The standby's goroutines must have ended.
func (s *Standby) promote() error {
	n := s.node
	invalid := s.readConfig()
	if err := n.setConfig(s.config); err != nil {
		return err
	}
	if invalid = errors.Join(invalid, s.readFiles()); invalid != nil {
		n.log.Error("taking over with the last valid configuration", "error", invalid)
		n.reloads.reportFailure()
	}
	n.reloads.needRestart = s.needRestart
	if keys, _ := n.reloads.reportRestart(); len(keys) > 0 {
		n.log.Warn("configuration changes need a restart", "keys", strings.Join(keys, ", "))
	}
	return nil
}
