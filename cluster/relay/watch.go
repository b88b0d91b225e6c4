package relay

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/wait"
)

// watchListener is the listener name that identifies a watch connection. A standby keeps this connection open to
// notice when the primary crashes or becomes unreachable.
const watchListener = "_watch"

// The bytes on a watch connection.
const (
	// watchHello accepts the connection. A primary of release 0.1 sends another byte, and would take a probe for the end of
	// the connection. The standby then relies on TCP keepalives.
	watchHello   = 'E'
	watchProbe   = 'P' // sent by the standby, and returned by the primary
	watchGoodbye = 'G' // the primary is closing the connection on purpose
)

// redialTimeout is the least time that a primary has to accept a new watch connection after the previous one broke.
//
// After a crash, the host usually refuses the connection at once. The timeout covers two cases in which the standby
// gets no response at all. The primary's container may be gone, along with its IP address. Or the broker may have
// restarted and be listening on the port again, without being the primary.
const redialTimeout = 200 * time.Millisecond

// A node counts as unreachable after watchProbes intervals of silence. TCP keepalives would not do, because a proxy between
// the nodes answers them itself.
const (
	probeInterval = time.Second
	watchProbes   = 10
)

// Watch detects crashes of the primary until ctx ends. The self argument is this node's name; Watch does nothing while
// this node is the primary.
//
// Watch keeps a connection to the primary and reports through the suspect callback:
//   - suspect(epoch): the primary of that epoch closed the connection without notice and did not accept a new one.
//   - suspect(0): a primary has accepted a connection, which clears any suspicion.
//
// A suspicion can be wrong. A frozen or unreachable primary raises none. If the primary becomes unreachable, Watch
// closes the relayed connections, so that their clients can try another node.
func (f *Forwarder) Watch(ctx context.Context, self string, suspect func(epoch uint32)) {
	for ctx.Err() == nil {
		e := f.current()
		termCtx, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(e.ended, cancel)
		if e.primary.Node != "" && e.primary.Node != self {
			f.watchTerm(termCtx, e, suspect)
		}
		<-termCtx.Done()
		stop()
	}
}

// watchTerm watches the primary of term e for a crash. It reports a crash only after it has connected to that primary
// at least once. Without this rule, a firewall that rejects relay connections would make every primary look crashed,
// and cause one failover after another. If the primary becomes unreachable, watchTerm ends the term.
func (f *Forwarder) watchTerm(ctx context.Context, e *term, suspect func(epoch uint32)) {
	connectedAt := time.Now()
	for pause := minRetry; ; pause = min(2*pause, maxPause) {
		began := time.Now()
		link, err := f.dialWatch(ctx, e, f.o.HandshakeTimeout)
		timeout := max(redialTimeout, 2*time.Since(began)) // a distant primary needs longer
		for err == nil {
			suspect(0)
			err = link.awaitGoodbye(ctx, f.o.probeInterval)
			connectedAt = time.Now()
			if err == nil || ctx.Err() != nil {
				break // the primary has sent watchGoodbye, or the term has ended
			}
			if isUnreachable(err) {
				f.abandonTerm(e, err)
				return
			}
			// Pause before redialing. A dying process closes its sockets one by one, so its listener may still be open.
			// The pause also limits the rate of redials.
			wait.For(ctx.Done(), minPause)
			if link, err = f.dialWatch(ctx, e, timeout); err != nil {
				suspect(e.primary.Epoch)
				f.log.Info("the primary appears to have crashed", "primary", e.primary.Node, "error", err)
			}
		}
		if !wait.For(ctx.Done(), pause) {
			return
		}
		// A proxy may have closed the watch connection, and left those of the clients hanging.
		if err != nil && time.Since(connectedAt) > watchProbes*f.o.probeInterval {
			f.abandonTerm(e, err)
			return
		}
	}
}

// abandonTerm closes the relayed connections of term e, whose primary is unreachable.
func (f *Forwarder) abandonTerm(e *term, cause error) {
	if f.open.Load() > 0 {
		f.log.Warn("cannot reach the primary, closing relayed connections", "primary", e.primary.Node, "error", cause)
	}
	f.restartTerm(e)
}

// watchLink is the standby's end of a watch connection.
type watchLink struct {
	*tls.Conn
	echoes bool // the primary returns each watchProbe
}

// dialWatch opens a watch connection and waits for the primary to accept it.
func (f *Forwarder) dialWatch(ctx context.Context, e *term, timeout time.Duration) (*watchLink, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	proxyHeader, err := localHeader(watchListener)
	if err != nil {
		return nil, err
	}
	link, err := f.dial(ctx, ctx, e, netip.Addr{}, proxyHeader)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = link.NetConn().Close() })
	hello, err := readByte(link)
	if !stop() || err != nil {
		_ = link.NetConn().Close()
		return nil, cmp.Or(ctx.Err(), err)
	}
	if tcp, ok := link.NetConn().(*net.TCPConn); ok && hello != watchHello {
		// If the system rejects these values, its defaults only make the detection slower.
		_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{
			Enable: true, Idle: probeInterval, Interval: probeInterval, Count: watchProbes,
		})
	}
	return &watchLink{link, hello == watchHello}, nil
}

// awaitGoodbye probes the primary until it sends watchGoodbye, the connection fails or ctx ends. It then closes the connection.
func (l *watchLink) awaitGoodbye(ctx context.Context, interval time.Duration) error {
	defer l.NetConn().Close()
	defer context.AfterFunc(ctx, func() { _ = l.NetConn().Close() })()
	if !l.echoes {
		_, err := readByte(l)
		return err
	}
	probe := func() { _, _ = l.Write([]byte{watchProbe}) } // if this fails, so does the next read
	probe()
	for {
		if b, err := awaitByte(l, interval, probe); err != nil || b == watchGoodbye {
			return err
		}
	}
}

// isUnreachable reports whether a read failed because probes went unanswered, which indicates a network failure rather
// than a crash. The error is a timeout, unless a router has reported that it has no route.
func isUnreachable(err error) bool {
	return os.IsTimeout(err) || errmatch.Any(err, syscall.EHOSTUNREACH, syscall.ENETUNREACH)
}

func readByte(r io.Reader) (byte, error) {
	var b [1]byte
	_, err := io.ReadFull(r, b[:])
	return b[0], err
}

// awaitByte reads one byte, and calls idle after each interval without one. It returns a timeout error after watchProbes such
// calls. It counts intervals instead of setting one deadline, so that a pause of this process does not look like silence.
func awaitByte(c net.Conn, interval time.Duration, idle func()) (byte, error) {
	for silent := 0; ; silent++ {
		_ = c.SetReadDeadline(time.Now().Add(interval)) // if this fails, so does the read
		b, err := readByte(c)
		if !errors.Is(err, os.ErrDeadlineExceeded) || silent == watchProbes {
			return b, err
		}
		idle()
	}
}

// serveWatch keeps the primary's end of a watch connection open until the standby disconnects or ctx ends. It reports whether
// the standby's probes have stopped arriving. The standby reads each echo, so the writes cannot block.
func serveWatch(ctx context.Context, link net.Conn, interval time.Duration) (unreachable bool) {
	if _, err := link.Write([]byte{watchHello}); err != nil {
		return false
	}
	defer context.AfterFunc(ctx, func() {
		_, _ = link.Write([]byte{watchGoodbye})
		_ = link.Close()
	})()
	_, err := readByte(link) // has no timeout, because a standby of release 0.1 sends no probes
	for err == nil {
		_, _ = link.Write([]byte{watchProbe}) // if this fails, so does the next read
		_, err = awaitByte(link, interval, func() {})
	}
	return isUnreachable(err)
}
