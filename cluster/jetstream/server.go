package jetstream

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster/loglimit"
)

// startWait is the time allowed for a server to accept connections after it has recovered its log.
const startWait = 10 * time.Second

// ServerOptions configures an embedded NATS server.
type ServerOptions struct {
	Name    string // server name; must never change, because it identifies the replica
	Cluster string // NATS cluster name
	Dir     string
	Listen  string   // address on which other NATS servers connect; port 0 picks a free port
	Routes  []string // addresses of the NATS servers, including this one; the first start needs all three
	// Secret is the shared password for routes between servers. TLS protects it and the traffic from
	// eavesdropping.
	Secret string
	TLS    *tls.Config // must require client certificates; nil disables TLS
	// MaxBytes is the size limit of the log. It defaults to DefaultMaxBytes.
	MaxBytes int64
	Logger   *slog.Logger // defaults to slog.Default()

	// The remaining fields are for tests only.
	listen    string // client listener address; defaults to a free loopback port
	unsynced  bool
	startWait time.Duration // overrides the constant startWait
}

// Server is an embedded NATS server that stores only the log and fsyncs every write. NATS accepts connections from
// other servers (routes) only if it also listens for clients. Server therefore opens a client port on loopback,
// protected by a password that only this process knows.
type Server struct {
	server        *server.Server
	options       *server.Options
	secret        string // password for connections from this process
	routePassword string // password for routes between servers
}

const (
	userLog    = "log"
	userSystem = "system"
)

// StartServer starts a server, which joins the cluster once enough others are up. After a crash it first
// reads the whole log, with no time limit.
func StartServer(o ServerOptions) (*Server, error) {
	host, port, err := splitAddress(o.Listen)
	if err != nil {
		return nil, fmt.Errorf("log listen address: %w", err)
	}
	if o.Name == "" || o.Cluster == "" || o.Dir == "" || o.Secret == "" {
		return nil, errors.New("log server needs Name, Cluster, Dir and Secret")
	}
	if o.MaxBytes == 0 {
		o.MaxBytes = DefaultMaxBytes
	}
	s := &Server{secret: rand.Text(), routePassword: o.Secret}
	system := server.NewAccount("$SYS")
	so := &server.Options{
		ServerName: o.Name, NoSigs: true, NoLog: true, MaxPayload: 8 << 20,
		JetStream: true, StoreDir: o.Dir, JetStreamMaxMemory: 1 << 20, JetStreamMaxStore: DiskBytes(o.MaxBytes), SyncAlways: !o.unsynced,
		Cluster: server.ClusterOpts{
			Name: o.Cluster, Host: host, Port: port, Username: userLog, Password: o.Secret, TLSConfig: o.TLS,
			PingInterval: 2 * time.Second, ConnectRetries: 1 << 30,
		},
		Accounts: []*server.Account{system}, SystemAccount: system.Name,
		Users: []*server.User{
			{Username: userLog, Password: s.secret},
			{Username: userSystem, Password: s.secret, Account: system},
		},
	}
	if o.TLS != nil {
		so.Cluster.TLSTimeout = startWait.Seconds()
	}
	if so.Host, so.Port, err = splitAddress(cmp.Or(o.listen, "127.0.0.1:0")); err != nil {
		return nil, err
	}
	s.options, so.Routes = so, s.routeURLs(o.Routes)
	if s.server, err = server.NewServer(so); err != nil {
		return nil, fmt.Errorf("create log server: %w", err)
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	s.server.SetLoggerV2(serverLog{loglimit.New(o.Logger)}, false, false, false)
	s.server.Start()
	if limit := cmp.Or(o.startWait, startWait); !s.server.ReadyForConnections(limit) {
		s.Close()
		return nil, fmt.Errorf("log server is not accepting connections after %v", limit)
	}
	return s, nil
}

// DiskBytes returns the disk space that a log with the given size limit can use.
func DiskBytes(maxBytes int64) int64 { return maxBytes + maxBytes/4 }

// routeURLs returns the URLs of the servers, sorted to avoid a data race in NATS. On reload, NATS sorts the previous
// list in place while another goroutine may be reading it. Sorting a sorted list writes nothing.
func (s *Server) routeURLs(addresses []string) []*url.URL {
	var urls []*url.URL
	for _, address := range slices.Sorted(slices.Values(addresses)) {
		urls = append(urls, &url.URL{Scheme: "nats-route", Host: address, User: url.UserPassword(userLog, s.routePassword)})
	}
	return urls
}

// SetRoutes updates the addresses of the other servers. It does not change Raft membership. It is not safe
// for concurrent use.
func (s *Server) SetRoutes(addresses []string) error {
	o := s.options.Clone()
	o.Routes = s.routeURLs(addresses)
	if err := s.server.ReloadOptions(o); err != nil {
		return fmt.Errorf("update log server routes: %w", err)
	}
	s.options = o
	return nil
}

// Name returns the server name.
func (s *Server) Name() string { return s.options.ServerName }

// RouteAddress returns the address on which the server accepts other servers.
func (s *Server) RouteAddress() string { return s.server.ClusterAddr().String() }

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

// Connect returns an in-process connection for Options.Conn.
func (s *Server) Connect() (*nats.Conn, error) {
	return Connect("", nats.InProcessServer(s.server), nats.UserInfo(userLog, s.secret))
}

// System returns an in-process connection to the system account.
func (s *Server) System() (*nats.Conn, error) {
	return Connect("", nats.InProcessServer(s.server), nats.UserInfo(userSystem, s.secret))
}

// Close stops the server and waits for it to shut down.
func (s *Server) Close() {
	s.server.Shutdown()
	s.server.WaitForShutdown()
}

// serverLog adapts the NATS logger interface to slog.
type serverLog struct{ log *slog.Logger }

func (s serverLog) write(level slog.Level, format string, v []any) {
	if s.log.Enabled(context.Background(), level) {
		s.log.Log(context.Background(), level, "log server: "+fmt.Sprintf(format, v...))
	}
}

// Noticef implements server.Logger. Notices are rarely useful, so they are logged at debug level.
func (s serverLog) Noticef(format string, v ...any) { s.write(slog.LevelDebug, format, v) }

// Warnf implements server.Logger.
func (s serverLog) Warnf(format string, v ...any) {
	switch text := fmt.Sprintf(format, v...); {
	case strings.HasPrefix(text, "Plaintext passwords"): // the passwords are generated and never written to a file
	case strings.HasPrefix(text, "TLS certificate chain and hostname of solicited routes"): // VerifyConnection checks the chain
	default:
		s.write(slog.LevelWarn, format, v)
	}
}

// Fatalf implements server.Logger. It does not exit the process; the server shuts itself down.
func (s serverLog) Fatalf(format string, v ...any) { s.write(slog.LevelError, format, v) }

// Errorf implements server.Logger. Failures to reach a node are logged at debug level, because the cluster
// detects missing nodes separately.
func (s serverLog) Errorf(format string, v ...any) {
	level := slog.LevelError
	if strings.HasPrefix(format, "Error trying to connect to route") {
		level = slog.LevelDebug // repeats several times per second
	}
	s.write(level, format, v)
}

// Debugf implements server.Logger.
func (s serverLog) Debugf(format string, v ...any) { s.write(slog.LevelDebug, format, v) }

// Tracef implements server.Logger.
func (s serverLog) Tracef(string, ...any) {}
