package natsserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats-server/v2/server/ats"
	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/loglimit"
)

const (
	replicas = 3 // number of servers that store the log
	// startWait is the time allowed for a server to accept connections after it has recovered its log.
	startWait = 10 * time.Second
	// pollInterval is the time between checks of the Raft groups' leaders and progress. It equals ats.TickInterval.
	pollInterval = 100 * time.Millisecond
)

// Options configures an embedded NATS server.
type Options struct {
	Name    string // server name; must never change, because it identifies the replica
	Cluster string // NATS cluster name
	Dir     string
	Listen  string // address on which other NATS servers connect; port 0 picks a free port
	// Routes lists the NATS servers, including this one, as "ID@host:port". The first start needs all three.
	Routes []string
	// ID identifies the server's data directory. The server talks only to servers with the IDs in Routes, and only if
	// their Routes have this ID. If ID is empty, it talks to any server, and Routes needs only "host:port".
	ID string
	// Secret is the password that this server sends to the others. Without TLS, it must be the same on all servers, and
	// all traffic is unencrypted. With TLS, servers are authenticated by their certificates instead.
	Secret   string
	TLS      *tls.Config  // must require client certificates; nil disables TLS
	MaxBytes int64        // size limit of the log
	Logger   *slog.Logger // defaults to slog.Default()
	// MemoryLimit is the memory limit of the node in bytes, which sizes the buffers. Zero selects the smallest size.
	MemoryLimit int64
	// Quarantine moves the directory of a damaged log aside and returns its new path. If the function is nil, a server
	// with a damaged log fails to start.
	Quarantine func() (path string, err error)
	// HasRoom, if set, reports whether the disk has room for the log. The log is suspended while it has none. The
	// argument is true if the log is not running, or if a write may have failed.
	HasRoom func(resuming bool) bool
	// NoLog starts the server without JetStream. Such a server only carries messages between nodes and does not use
	// Dir.
	NoLog bool

	// The remaining fields are for tests only.
	startWait    time.Duration // overrides the constant startWait
	stuckWait    time.Duration // overrides the constant stuckWait
	version      string        // overrides the NATS version
	skipObserver bool          // fences the replica with route permissions alone

	syncDir func(string) error // overrides fsync.Dir
}

// Server is an embedded NATS server that stores only the log and fsyncs every write.
//
// NATS accepts connections from other servers only if it also has a client port, so Server opens one. That port is on
// loopback, and only this process knows its password.
type Server struct {
	o        Options                       // immutable except for o.Routes, which mu guards
	secret   string                        // password for connections from this process
	server   atomic.Pointer[server.Server] // replaced by a restart
	accepted atomic.Pointer[acceptedIDs]
	acceptor acceptor
	// problem holds the string that the Problem method returns.
	problem atomic.Value
	stop    context.CancelFunc
	running sync.WaitGroup

	tickerStart time.Time // see untilPoll

	dirs *dirSyncer // of the current NATS server; only the supervisor uses this field

	ranOut    atomic.Bool // the log has run out of disk space since it was last started
	suspended bool        // the server runs without its log, because the disk is full; only the supervisor sets it

	mu      sync.Mutex // serializes starts and reloads
	options *server.Options
}

const (
	userLog       = "log"
	userSystem    = "system"
	userAnonymous = "anonymous"
)

// Start starts an embedded NATS server, which joins the cluster once enough others are up.
//
// It first checks the whole log for damage, with no time limit. A damaged log is moved aside and rebuilt from the other
// servers.
//
// Start fails if the program links another NATS release than the tested one. That applies with Options.NoLog too,
// because the limit on handshakes and the changes of routes also call unexported functions.
func Start(o Options) (*Server, error) {
	if o.Name == "" || o.Cluster == "" || o.Dir == "" || o.Secret == "" {
		return nil, errors.New("log server needs Name, Cluster, Dir and Secret")
	}
	if version := cmp.Or(o.version, server.VERSION); version != testedVersion {
		return nil, fmt.Errorf("this program was built with nats-server v%s, "+
			"but a cluster node is safe only with v%s; "+
			"run 'go mod edit -replace %[3]s=%[3]s@v%[2]s' and 'go mod tidy' in the program's module, "+
			"and build it again",
			version, testedVersion, "github.com/nats-io/nats-server/v2")
	}
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.stuckWait = cmp.Or(o.stuckWait, stuckWait)
	if o.syncDir == nil {
		o.syncDir = fsync.Dir
	}
	s := &Server{o: o, secret: rand.Text()}
	s.acceptor.slots.Max = maxHandshakes
	s.accepted.Store(&acceptedIDs{ids: routeIDs(o.Routes)})
	if o.NoLog {
		return s.startWithoutLog()
	}
	ats.Register() // NATS would start this ticker later, at a time that untilPoll does not know
	s.tickerStart = time.Now()
	v := &supervisor{s: s}
	done := make(chan struct{})
	s.running.Go(func() { v.watchForDeadlock(done) })
	if err := v.start(""); err != nil {
		v.stop()
		ats.Unregister()
		close(done)
		s.running.Wait()
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	s.stop = stop
	s.running.Go(func() {
		defer close(done)
		defer ats.Unregister()
		v.run(ctx)
	})
	return s, nil
}

// untilPoll returns the time until the supervisor and Elect next check the server. Waking an idle process costs more
// than the checks, so they run when NATS wakes it anyway, to update the clock of its file stores (package ats).
func (s *Server) untilPoll() time.Duration {
	return pollInterval - time.Since(s.tickerStart)%pollInterval
}

// startWithoutLog starts a server for Options.NoLog. The server stores nothing, so no supervisor is started to
// check its files and replication.
func (s *Server) startWithoutLog() (*Server, error) {
	s.problem.Store("")
	s.stop = s.shutDown
	if err := s.start(false); err != nil {
		s.stop()
		return nil, fmt.Errorf("listen for peers on %s: %w", s.o.Listen, err)
	}
	return s, nil
}

// Problem explains why the replica cannot take part in elections, and how to fix that. It returns "" if there is no
// problem.
func (s *Server) Problem() string { return s.problem.Load().(string) }

func (s *Server) nats() *server.Server { return s.server.Load() }

// ClientAddr returns the HOST:PORT of the loopback listener for clients, which NATS opens although no client uses it.
func (s *Server) ClientAddr() string { return strings.TrimPrefix(s.nats().ClientURL(), "nats://") }

// InProcessConn implements nats.InProcessConnProvider. It always connects to the current NATS server, so clients can
// reconnect after the supervisor has restarted that server.
func (s *Server) InProcessConn() (net.Conn, error) { return s.nats().InProcessConn() }

// start creates and starts the NATS server. A fenced server exchanges no vote requests with its peers.
func (s *Server) start(fenced bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	o := s.o
	host, port, err := splitAddress(o.Listen)
	if err != nil {
		return fmt.Errorf("log listen address: %w", err)
	}
	system := server.NewAccount("$SYS")
	so := &server.Options{
		ServerName:            o.Name,
		Host:                  "127.0.0.1",
		Port:                  server.RANDOM_PORT,
		NoSigs:                true,
		NoLog:                 true,
		MaxPayload:            8 << 20,
		JetStream:             !o.NoLog && !s.suspended,
		StoreDir:              o.Dir,
		JetStreamMaxMemory:    1 << 20,
		JetStreamMaxStore:     DiskBytes(o.MaxBytes),
		SyncAlways:            true,
		JetStreamMaxCatchup:   catchUpBytes,
		StreamMaxBufferedSize: 2 * o.bufferBytes(),
		MaxPending:            3 * o.bufferBytes(),
		Cluster: server.ClusterOpts{
			Name: o.Cluster, Host: host, Port: port, Username: userLog, Password: o.Secret, TLSConfig: o.TLS,
			TLSTimeout: handshakeTimeout.Seconds(), PingInterval: routePingInterval,
		},
		CustomRouterAuthentication: routeAuth{s},
		Accounts:                   []*server.Account{system}, SystemAccount: system.Name,
		Users: []*server.User{
			{Username: userLog, Password: s.secret},
			{Username: userSystem, Password: s.secret, Account: system},
			{
				Username: userAnonymous, Password: s.secret,
				AllowedConnectionTypes: map[string]struct{}{"IN_PROCESS": {}},
			},
		},
		NoAuthUser: userAnonymous, // otherwise NATS adds an anonymous user with full access to the log
	}
	if o.ID == "" {
		// Keep dialing the servers that NATS discovers by itself. With IDs, such attempts could never authenticate.
		so.Cluster.ConnectRetries = 1 << 30
	}
	if fenced {
		so.Cluster.Permissions = denyVotes()
	}
	so.Routes = s.routeURLs(o.Routes)
	s.options = so
	ns, err := server.NewServer(so)
	if err != nil {
		return fmt.Errorf("create log server: %w", err)
	}
	s.dirs = &dirSyncer{nats: ns, root: filepath.Clean(o.Dir), syncDir: o.syncDir}
	ns.SetLoggerV2(serverLog{loglimit.New(o.Logger), s.guardSpace, s.dirs.observe}, so.JetStream, false, false)
	ns.Start()
	s.server.Store(ns)
	if so.JetStream && s.ranOut.Load() { // do not wait for a server that has given up
		return fmt.Errorf("start log server: %w", syscall.ENOSPC)
	}
	if limit := cmp.Or(o.startWait, startWait); !ns.ReadyForConnections(limit) {
		return fmt.Errorf("log server is not accepting connections after %v; "+
			"if it has logged damage, move %s aside to rebuild the log from the other nodes", limit, o.Dir)
	}
	if err := s.acceptor.start(ns); err != nil {
		o.Logger.Warn("cannot limit handshakes on the replication port", "error", err)
	}
	return nil
}

// shutDown stops the NATS server, if there is one, and waits for it.
func (s *Server) shutDown() {
	s.acceptor.stop()
	if ns := s.nats(); ns != nil {
		if s.ranOut.Load() {
			s.stopRaft()
		}
		ns.Shutdown()
		ns.WaitForShutdown()
	}
}

// DiskBytes returns the disk space that a log with the given size limit can use.
func DiskBytes(maxBytes int64) int64 { return maxBytes + maxBytes/4 }

// reload changes the running server's routes (its connections to the other NATS servers) or their permissions.
func (s *Server) reload(edit func(*server.Options)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	o := s.options.Clone()
	edit(o)
	s.applyOptions(s.options, o)
	s.options = o
}

// Name returns the server name.
func (s *Server) Name() string { return s.o.Name }

func splitAddress(address string) (host string, port int, err error) {
	tcp, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return "", 0, err
	}
	if port = tcp.Port; port == 0 {
		port = server.RANDOM_PORT
	}
	return tcp.IP.String(), port, nil
}

// Client returns an option that connects a NATS client to the server in this process, with access to the log.
func (s *Server) Client() nats.Option { return s.connectAs(userLog) }

// SystemClient is like Client, but connects to the system account.
func (s *Server) SystemClient() nats.Option { return s.connectAs(userSystem) }

func (s *Server) connectAs(user string) nats.Option {
	return func(o *nats.Options) error {
		o.InProcessServer = s
		o.User = user
		o.Password = s.secret
		return nil
	}
}

// Isolated reports whether the server has no connection to another server.
func (s *Server) Isolated() bool { return s.nats().NumRoutes() == 0 }

// Close stops the server and waits for it to shut down.
func (s *Server) Close() {
	s.stop()
	s.running.Wait()
}

// serverLog adapts the NATS logger interface to slog.
type serverLog struct {
	log   *slog.Logger
	guard func(format string, v []any) // receives each warning and error after it is logged
	debug func(format string, v []any) // receives the debug messages, which are not logged
}

func (s serverLog) write(level slog.Level, format string, v []any) {
	if s.log.Enabled(context.Background(), level) {
		s.log.Log(context.Background(), level, "log server: "+fmt.Sprintf(format, v...))
	}
	if level >= slog.LevelWarn {
		s.guard(format, v)
	}
}

// Noticef implements server.Logger. Notices are rarely useful, so they are logged at debug level.
func (s serverLog) Noticef(format string, v ...any) { s.write(slog.LevelDebug, format, v) }

// Warnf implements server.Logger. It drops two NATS warnings that do not apply to the embedded server, and logs those
// of a normal start or stop at debug level. The cluster reports a lasting lack of peers or of a leader separately.
func (s serverLog) Warnf(format string, v ...any) {
	switch text := fmt.Sprintf(format, v...); {
	case strings.HasPrefix(text, "Plaintext passwords"):
	// Harmless: the passwords are generated and never written to a file.
	case strings.HasPrefix(text, "TLS certificate chain and hostname of solicited routes"):
	// Harmless: VerifyConnection checks the certificate.
	case strings.HasPrefix(text, "Waiting for routing to be established"),
		strings.HasPrefix(text, "JetStream has not established contact with a meta leader"),
		strings.HasPrefix(text, "JetStream is not current with the meta leader"),
		strings.HasPrefix(text, "JetStream is still recovering meta layer"),
		strings.Contains(text, "' is not current: ") && !strings.Contains(text, "error"),
		strings.Contains(text, "Falling behind in health check"),
		strings.Contains(text, "Health check OK, no longer falling behind"),
		strings.HasPrefix(text, "Catchup for stream") && strings.HasSuffix(text, "stalled"), // NATS retries it
		strings.HasPrefix(text, "Metalayer blocking snapshot"):
		s.write(slog.LevelDebug, format, v)
	default:
		s.write(slog.LevelWarn, format, v)
	}
}

// Fatalf implements server.Logger. It does not exit the process; the server shuts itself down.
func (s serverLog) Fatalf(format string, v ...any) { s.write(slog.LevelError, format, v) }

// Errorf implements server.Logger. Failures to reach a node are logged at debug level, because the cluster
// detects missing nodes separately.
func (s serverLog) Errorf(format string, v ...any) {
	if strings.HasPrefix(format, "Temporary %s Accept Error") && len(v) > 0 && v[0] == "Route" {
		return // caused by acceptor.start
	}
	level := slog.LevelError
	if strings.HasPrefix(format, "Error trying to connect to route") {
		level = slog.LevelDebug // NATS logs this error several times per second while a peer is down
	}
	if strings.Contains(fmt.Sprintf(format, v...), "Error flushing: write tcp") {
		level = slog.LevelDebug // the peer has just stopped
	}
	s.write(level, format, v)
}

// Debugf implements server.Logger.
func (s serverLog) Debugf(format string, v ...any) { s.debug(format, v) }

// Tracef implements server.Logger.
func (s serverLog) Tracef(string, ...any) {}
