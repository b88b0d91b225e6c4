package mysql

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/puddle/v2"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/sqllog"
)

// maxIdle is how long an unused connection stays usable. The server closes it after twice that time; see sessionSettings.
const maxIdle = 30 * time.Second

var (
	errUnsynced    = fmt.Errorf("%w (set innodb_flush_log_at_trx_commit and sync_binlog to 1)", sqllog.ErrUnsynced)
	errReadOnly    = errors.New("the server is read only")
	errUnsupported = errors.New("unsupported database server")
)

// Driver implements sqllog.Driver.
type Driver struct{}

// Name implements sqllog.Driver. The name also stands for MariaDB.
func (Driver) Name() string { return "MySQL" }

// pool implements sqllog.Pool. The pool of database/sql would abandon a connection attempt together with its caller.
type pool struct {
	*puddle.Pool[*session]
	o     sqllog.Options
	first atomic.Int64 // index of the host that last accepted a connection
}

// NewPool implements sqllog.Driver.
func (Driver) NewPool(o sqllog.Options, size int32) (_ sqllog.Pool, err error) {
	if _, err := parseURL(o.URL); err != nil {
		return nil, err
	}
	p := &pool{o: o}
	p.Pool, err = puddle.NewPool(&puddle.Config[*session]{
		Constructor: p.connect,
		Destructor:  (*session).close,
		MaxSize:     size,
	})
	return p, err
}

// connect tries each host once. If a host could not be reached, it may be the primary, so the error is not permanent
// even if another host has refused the login.
func (p *pool) connect(ctx context.Context) (*session, error) {
	hosts, err := parseURL(p.o.CurrentURL()) // also picks up renewed certificates
	first := int(p.first.Load())
	unreachable := false
	for i := range hosts {
		i = (first + i) % len(hosts)
		s, failure := dial(ctx, hosts[i], &p.o)
		if failure == nil {
			p.first.Store(int64(i))
			return s, nil
		}
		if errors.Is(failure, mysql.ErrNoTLS) {
			failure = fmt.Errorf("%w; enable TLS on the server, or add ssl-mode=DISABLED to the URL", failure)
		}
		err = errors.Join(err, fmt.Errorf("%s: %w", hosts[i].Addr, failure))
		if !(Driver{}).Permanent(failure) && !errors.Is(failure, errReadOnly) {
			unreachable = true
		}
	}
	if unreachable {
		err = errors.New(err.Error())
	}
	return nil, err
}

func (p *pool) acquire(ctx context.Context) (*puddle.Resource[*session], error) {
	for {
		r, err := p.Acquire(ctx)
		if err != nil || r.IdleDuration() < maxIdle {
			return r, err
		}
		r.Destroy()
	}
}

func (p *pool) Try(ctx context.Context, op sqllog.Operation) error {
	r, err := p.acquire(ctx)
	if err != nil {
		return err
	}
	defer r.Release()
	err = op(ctx, r.Value())
	if _, state := code(err); err != nil && !strings.HasPrefix(state, "LM") {
		p.Reset() // Release then closes this connection too
	}
	return translate(err)
}

func (p *pool) Follow(ctx context.Context, op sqllog.Operation) error {
	r, err := p.acquire(ctx)
	if err != nil {
		return err
	}
	s := r.Value()
	r.Hijack()
	defer s.close()
	return translate(op(ctx, s))
}

// code returns the number and the SQLSTATE of a server error. States that start with "LM" come from schema.sql.
func code(err error) (number uint16, state string) {
	if e, ok := errors.AsType[*mysql.MySQLError](err); ok {
		return e.Number, string(e.SQLState[:])
	}
	return 0, ""
}

// Server error numbers.
const (
	tableExists     = 1050
	noSuchTable     = 1146
	procedureExists = 1304
	noSuchProcedure = 1305
	queryTimedOut   = 3024
)

// translate wraps a server error in the matching sentinel error, if there is one.
func translate(err error) error {
	switch number, state := code(err); {
	case state == "LM001", number == noSuchTable, number == noSuchProcedure:
		return fmt.Errorf("%w: %w", sqllog.ErrMissing, err)
	case state == "LM002":
		return fmt.Errorf("%w: %w", cluster.ErrSuperseded, err)
	case state == "LM003":
		return fmt.Errorf("%w: %w", errUnsynced, err)
	case state == "LM004":
		return fmt.Errorf("%w: %w", cluster.ErrTrimmed, err)
	}
	return err
}

// Permanent implements sqllog.Driver. SQLSTATE classes are too coarse: class 42 includes "too many connections".
func (Driver) Permanent(err error) bool {
	number, state := code(err)
	switch number {
	case noSuchTable, noSuchProcedure,
		1044, 1045, 1142, 1370, 1698, // access is denied
		1524,             // an authentication plugin is missing, which MySQL 8.4 may also report for an unknown user
		1049, 1064, 3159: // an unknown database, a syntax error, TLS is required
		return true
	}
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return strings.HasPrefix(state, "LM") || untrusted || errors.Is(err, mysql.ErrNoTLS) ||
		errors.Is(err, errUnsynced) || errors.Is(err, errUnsupported) || errors.Is(err, cluster.ErrFormat)
}
