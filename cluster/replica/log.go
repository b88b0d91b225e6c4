package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster/internal/identity"
	"github.com/leasemq/broker/cluster/internal/jetstream"
	"github.com/leasemq/broker/cluster/internal/natsserver"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// generationPollInterval is how often a node checks whether a reseed has started a new log generation. Witnesses
	// check, and so do brokers that are waiting for a reseed or receive no records.
	generationPollInterval = 2 * time.Second
	stepDownTimeout        = time.Second
	stepDownPollInterval   = 20 * time.Millisecond
	// maxLogSize is the largest Options.LogSize. The embedded server always allows that much, so that it can hold a stream
	// that was sized with another setting. The primary keeps the log within the current one.
	maxLogSize = 1 << 40
)

// logClient owns the NATS connections, the embedded log server and the log that is currently open.
//
// Any goroutine may call the methods updateRoutes, problem, ping, status and awaitSuperseded. Only the goroutine of
// [Replica.Run] calls the others.
type logClient struct {
	opts   *Options
	meta   *metadataFile
	conn   *nats.Conn
	system *nats.Conn                        // connection to the NATS system account; may be nil
	server atomic.Pointer[natsserver.Server] // nil until started; always nil with external NATS servers
	// routes holds the addresses of the NATS servers to which the embedded server connects. After startup, only
	// updateRoutes uses it.
	routes  []string
	current atomic.Pointer[openedLog] // nil until opened

	database *databaseBackend // nil unless an SQL database stores the log
	// stopTunnels stops the background work that runTunnels started. It is nil if none was started.
	stopTunnels func()
}

// startServer starts the embedded NATS server and connects to it. The metadata must already list the log members.
func (l *logClient) startServer(ctx context.Context, id *identity.Identity) error {
	l.routes = l.wantedRoutes()
	o := natsserver.Options{
		Name:        l.opts.Node,
		Cluster:     l.opts.logName(),
		Dir:         filepath.Join(l.opts.Dir, logDir),
		Listen:      l.opts.LogAddr.String(),
		Routes:      l.routes,
		Secret:      id.Password(),
		MaxBytes:    maxLogSize,
		Logger:      l.opts.Logger,
		MemoryLimit: l.opts.MemoryLimit,
		HasRoom:     l.opts.Storage.HasRoom,
		Quarantine:  func() (string, error) { return quarantine(l.opts.Dir, logDir) },
	}
	if l.database != nil {
		o.NoLog = true
		o.TLS = id.Peers()
	} else {
		o.ID = l.meta.get().ID
		if l.opts.Secret != nil {
			o.TLS = id.Peers()
		}
	}
	server, err := natsserver.Start(o)
	if err != nil {
		return err
	}
	l.server.Store(server)
	if l.conn, err = l.connect(ctx, "", server.Client()); err == nil {
		l.system, err = l.connect(ctx, "", server.SystemClient())
	}
	return err
}

// connect connects to NATS, retrying until ctx is canceled. Even the handshake with the embedded server can fail: it
// times out if the process stalls.
func (l *logClient) connect(ctx context.Context, url string, options ...nats.Option) (*nats.Conn, error) {
	for first := true; ; first = false {
		c, err := jetstream.Connect(url, options...)
		if err == nil {
			return c, nil
		}
		if first {
			l.opts.Logger.Warn("connecting to NATS failed; retrying", "error", err)
		}
		if !wait.For(ctx.Done(), retryInterval) {
			return nil, ctx.Err()
		}
	}
}

// problem explains why this node's log replica cannot take part in elections, and how to fix that. It returns "" if
// there is no problem.
func (l *logClient) problem() string {
	if l.database != nil {
		return l.database.problem()
	}
	if server := l.server.Load(); server != nil {
		return server.Problem()
	}
	return ""
}

// connectExternal connects to the configured NATS cluster, retrying until ctx is canceled.
func (l *logClient) connectExternal(ctx context.Context) (err error) {
	connect := func(user NATSUser) (*nats.Conn, error) {
		return l.connect(ctx, l.opts.NATS, nats.Name("leasemq "+l.opts.Node), nats.UserInfo(user.Name, user.Password))
	}
	if l.conn, err = connect(l.opts.NATSUser); err == nil && l.opts.NATSSystemUser.Name != "" {
		l.system, err = connect(l.opts.NATSSystemUser)
	}
	return err
}

// wantedRoutes returns the addresses of the NATS servers to which the embedded server must connect.
func (l *logClient) wantedRoutes() []string {
	if l.database != nil {
		return l.database.routes()
	}
	return l.meta.get().routes()
}

// updateRoutes passes changed peer addresses to the embedded server. Calls must not overlap.
func (l *logClient) updateRoutes() {
	server := l.server.Load()
	routes := l.wantedRoutes()
	if server == nil || slices.Equal(routes, l.routes) {
		return
	}
	server.SetRoutes(routes)
	l.routes = routes
}

// newestGeneration returns the highest generation known to the log servers or to this node.
func (l *logClient) newestGeneration(ctx context.Context) (uint32, error) {
	found, err := l.backend().generations(ctx)
	return slices.Max(append(found, l.meta.get().Generation)), err
}

// superseded reports whether the servers are known to have a newer generation than this node.
func (l *logClient) superseded(ctx context.Context) bool {
	return l.knownGeneration(ctx) > l.meta.get().Generation
}

// awaitSuperseded returns true once the servers have a newer generation, and false when ctx ends. It asks them only while
// the log has been silent for longer than a lease.
func (l *logClient) awaitSuperseded(ctx context.Context, silence func() time.Duration) bool {
	for wait.For(ctx.Done(), generationPollInterval) {
		if silence() > l.opts.Lease && l.superseded(ctx) {
			return true
		}
	}
	return false
}

// knownGeneration is like newestGeneration, but returns 0 unless the servers respond promptly.
func (l *logClient) knownGeneration(ctx context.Context) uint32 {
	ctx, cancel := context.WithTimeout(ctx, generationPollInterval)
	defer cancel()
	newest, err := l.newestGeneration(ctx)
	if err != nil {
		return 0
	}
	return newest
}

// open switches to the newest generation of the log.
//
// A reseed raises the store's generation before the matching log exists. If storeGeneration is newer than every
// existing log, open therefore creates a log with that generation.
func (l *logClient) open(ctx context.Context, storeGeneration uint32) error {
	newest, err := l.newestGeneration(ctx)
	if err != nil {
		return fmt.Errorf("open log: %w", err)
	}
	generation := max(newest, storeGeneration)
	log, err := l.backend().open(ctx, generation, storeGeneration > newest)
	if err != nil {
		return fmt.Errorf("open log: %w", err)
	}
	if generation > l.meta.get().Generation {
		if err := l.meta.update(func(md *metadata) { md.Generation = generation }); err != nil {
			return errors.Join(err, log.Close())
		}
	}
	if err := l.meta.update(func(md *metadata) { md.Backend = l.opts.backendName() }); err != nil {
		l.opts.Logger.Warn("saving the cluster metadata failed", "error", err) // a full disk must not prevent a start
	}
	previous := l.current.Swap(&openedLog{log})
	l.opts.Logger.Info("log is open", "generation", generation, "durability", log.Durability().String())
	if previous != nil {
		return previous.Close()
	}
	return nil
}

// status queries the log servers. Fields that cannot be determined are left zero.
func (l *logClient) status(ctx context.Context) status.Log {
	log := l.current.Load()
	if log == nil {
		return status.Log{Durability: jetstream.Unverified.String()}
	}
	s, err := log.State(ctx)
	durability := log.Durability().String()
	if err != nil {
		l.opts.Logger.Debug("log status query failed", "error", err)
		return status.Log{Durability: durability}
	}
	return status.Log{
		Leader:     s.Leader,
		Durability: durability,
		First:      s.First,
		Last:       s.Last,
		Bytes:      s.Bytes,
		MaxBytes:   s.MaxBytes,
	}
}

// ping makes one round trip to the database or the NATS server.
func (l *logClient) ping(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	switch {
	case l.current.Load() == nil:
		return errNotJoined
	case l.database != nil:
		_, err := l.database.latest.Load().Now(ctx)
		return err
	}
	return l.conn.FlushWithContext(ctx)
}

// checkDiskSpace warns if the log could outgrow the disk.
func (l *logClient) checkDiskSpace() {
	var used int64
	_ = filepath.WalkDir(filepath.Join(l.opts.Dir, logDir), func(_ string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			if info, err := d.Info(); err == nil {
				used += info.Size()
			}
		}
		return nil // ignore errors, because the log directory may not exist yet
	})
	usage, err := vfs.Default.GetDiskUsage(l.opts.Dir)
	if limit := natsserver.DiskBytes(l.opts.LogSize); err == nil && uint64(max(limit-used, 0)) > usage.AvailBytes {
		l.opts.Logger.Warn("not enough disk space for a full log; lower cluster.log_size or free space",
			"log_bytes_max", limit, "log_bytes", used, "free_bytes", usage.AvailBytes)
	}
}

// stepDown moves log leadership off this node before shutdown. Simply stopping the log leader would force an election,
// during which the primary's lease could expire.
//
// If this node's NATS server is the log leader, stepDown calls request() to ask the primary to move the leadership.
// stepDown then waits briefly for the move.
func (l *logClient) stepDown(request func()) {
	ctx, cancel := context.WithTimeout(context.Background(), stepDownTimeout)
	defer cancel()
	for first := true; ; first = false {
		leader, err := l.current.Load().Leader(ctx)
		switch {
		case err != nil:
			l.opts.Logger.Info("could not confirm log leadership transfer before stopping", "error", err)
			return
		case leader != l.opts.Node:
			return
		case first:
			request()
		}
		wait.For(ctx.Done(), stepDownPollInterval)
	}
}

func (l *logClient) close() (err error) {
	if log := l.current.Load(); log != nil {
		err = log.Close()
	}
	for _, c := range []*nats.Conn{l.conn, l.system} {
		if c != nil {
			c.Close()
		}
	}
	if l.stopTunnels != nil {
		l.stopTunnels()
	}
	if server := l.server.Load(); server != nil {
		server.Close()
	}
	return err
}
