package jetstream

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"time"

	"github.com/nats-io/nats.go"
)

// Errors returned by Open.
var (
	ErrUnsynced   = errors.New("log servers do not fsync every write (set sync_interval: always)")
	ErrOldServer  = errors.New("log server is too old")
	ErrStandalone = errors.New("log server is not part of a NATS cluster")
	ErrSettings   = errors.New("log stream has incompatible settings")
	ErrReplicas   = errors.New("log stream has too few replicas")
	// ErrSuperseded means that a later generation exists, which the caller can open instead.
	ErrSuperseded = errors.New("there is a later generation of the log")
)

// A stream's metadata records the format of the log. This lets a node refuse another format before it reads or appends
// a record, even if all records have been trimmed.
const (
	formatKey    = "leasemq_format"
	streamFormat = 2
)

// Bounds and defaults.
const (
	replicas = 3
	// The oldest NATS version with the required features and Raft fixes.
	versionMajor, versionMinor = 2, 15

	minPayload        = 1 << 20 // lowest allowed NATS max_payload; a record holds at most 256 KiB of changes
	DefaultMaxBytes   = 8 << 30
	minLogBytes       = 16 << 20
	DefaultAckTimeout = 2 * time.Second
	minAckTimeout     = 10 * time.Millisecond
	// duplicateWindow is the shortest deduplication window that JetStream allows. The log does not use deduplication.
	duplicateWindow = 100 * time.Millisecond

	maxReadRecords   = 256     // maximum number of records to read from JetStream in one request
	maxReadBytes     = 4 << 20 // maximum number of bytes to read from JetStream in one request
	minReadBytes     = 64 << 10
	readWait         = time.Second
	maxReadWait      = 4 * time.Second
	readRetry        = 20 * time.Millisecond
	tailBuffer       = 4096 // size of Tail's buffer, in records; if it overflows, Tail rereads the stream
	tailBufferBytes  = 8 << 20
	tailPoll         = time.Second // poll the log after this long without a record
	peersWait        = 2 * time.Second
	movePoll         = 5 * time.Millisecond
	moveTryWait      = 100 * time.Millisecond
	tryWait          = 2 * time.Second // timeout of one stream API request
	openQuiet        = 5 * time.Second // normal server startup time, during which Open does not warn
	openWarnInterval = time.Minute     // interval between warnings while Open waits
)

// Server is a NATS server that runs in this process. See natsserver.Server for the meaning of the methods.
type Server interface {
	Elect(done <-chan struct{}, group string, isStalled func(now time.Time) bool, leading, elected func())
	Electing(group, old string) bool
	Reaches(name string) bool
}

// Options configures a Log.
type Options struct {
	// Conn is the NATS connection. Create it with Connect, which turns off the NATS client's reconnect buffer. With
	// that buffer, a record appended while disconnected could be sent much later, when it is stale. The Log does not
	// close the connection.
	Conn *nats.Conn
	// System is a connection to the NATS system account. It is used to check each server's version and fsync setting.
	// If System is nil, those checks are skipped.
	System *nats.Conn

	Name           string // broker cluster name: letters, digits, - and _
	Generation     uint32 // defaults to 1
	ReplaceEarlier bool   // allow Open to delete an earlier generation's stream even if it holds records
	MaxBytes       int64  // stream size limit; defaults to DefaultMaxBytes
	// AllowUnsynced accepts servers that do not fsync every write. A power failure on several of them can
	// then lose acknowledged records.
	AllowUnsynced bool

	// Server is the embedded NATS server, or nil if the servers are external. It has the same name as the node. The Log
	// uses the server to speed up elections and to move Raft leadership away from the primary.
	Server Server
	// Remote means that this node has no NATS server, and uses the servers that are embedded in other nodes. See
	// ConnectRemote.
	Remote bool
	// Prefer names the preferred log leader, such as a witness.
	Prefer string

	AckTimeout time.Duration // defaults to DefaultAckTimeout
	Logger     *slog.Logger  // defaults to slog.Default()
}

var namePattern = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)

func (o Options) check() (Options, error) {
	o.Generation = cmp.Or(o.Generation, 1)
	o.MaxBytes = cmp.Or(o.MaxBytes, DefaultMaxBytes)
	o.AckTimeout = cmp.Or(o.AckTimeout, DefaultAckTimeout)
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	switch {
	case o.Conn == nil:
		return o, errors.New("log needs a connection")
	case len(o.Name) > 64 || !namePattern.MatchString(o.Name):
		return o, fmt.Errorf("invalid cluster name %q: use 1 to 64 letters, digits, - or _", o.Name)
	case o.MaxBytes < minLogBytes:
		return o, fmt.Errorf("log size of %d bytes is below the minimum of %d", o.MaxBytes, minLogBytes)
	case o.AckTimeout < minAckTimeout:
		return o, fmt.Errorf("acknowledgement timeout %v is below the minimum of %v", o.AckTimeout, minAckTimeout)
	}
	return o, nil
}

// Connect connects to a comma-separated list of NATS URLs with the options that a Log requires.
func Connect(url string, more ...nats.Option) (*nats.Conn, error) {
	return nats.Connect(url, append([]nats.Option{
		nats.ReconnectBufSize(-1), // fail sends while disconnected, so that no stale record is sent after reconnecting
		nats.MaxReconnects(-1),
		nats.ReconnectWait(100 * time.Millisecond),
		nats.ReconnectJitter(50*time.Millisecond, 50*time.Millisecond),
		nats.PingInterval(2 * time.Second),
		nats.MaxPingsOutstanding(2),
		nats.FlusherTimeout(DefaultAckTimeout),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			slog.Debug("log connection error", "error", err)
		}),
	}, more...)...)
}
