package relay

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/wait"
)

// watchListener is the listener name that identifies a watch connection. A standby keeps this idle connection open to
// notice when the primary crashes or becomes unreachable.
const watchListener = "_watch"

// The primary writes only these two bytes to a watch connection.
const (
	watchHello   = 'H' // the connection is accepted
	watchGoodbye = 'G' // the primary is closing the connection on purpose
)

// redialTimeout is the least time that a primary has to accept a new watch connection after the previous one broke.
//
// After a crash, the host usually refuses the connection at once. The timeout covers two cases in which the standby
// gets no response at all. The primary's container may be gone, along with its IP address. Or the broker may have
// restarted and be listening on the port again, without being the primary.
const redialTimeout = 200 * time.Millisecond

// watchProbes is how many TCP keepalive probes, one per second, may go unanswered before the primary counts as
// unreachable. The primary's kernel answers them even if the broker is overloaded. So does a TCP proxy between the
// nodes, which hides a failure behind it.
const watchProbes = 10

// Watch detects crashes of the primary until ctx ends. The self argument is this node's name; Watch does nothing while
// this node is the primary.
//
// Watch keeps an idle connection to the primary and reports through the suspect callback:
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
	for pause := minRetry; ; pause = min(2*pause, maxPause) {
		began := time.Now()
		link, err := f.dialWatch(ctx, e, f.o.HandshakeTimeout)
		timeout := max(redialTimeout, 2*time.Since(began)) // a distant primary needs longer
		for err == nil {
			suspect(0)
			err = awaitByte(ctx, link)
			_ = link.NetConn().Close()
			if err == nil || ctx.Err() != nil {
				break // the primary has sent watchGoodbye, or the term has ended
			}
			if isUnreachable(err) {
				f.log.Warn("cannot reach the primary, closing relayed connections", "primary", e.primary.Node, "error", err)
				f.restartTerm(e)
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
	}
}

// dialWatch opens a watch connection and waits for the primary to accept it.
func (f *Forwarder) dialWatch(ctx context.Context, e *term, timeout time.Duration) (*tls.Conn, error) {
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
	if err := awaitByte(ctx, link); err != nil {
		_ = link.NetConn().Close()
		return nil, err
	}
	if tcp, ok := link.NetConn().(*net.TCPConn); ok {
		// If the system rejects these values, its defaults only make the detection slower.
		_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{
			Enable: true, Idle: time.Second, Interval: time.Second, Count: watchProbes,
		})
	}
	return link, nil
}

// isUnreachable reports whether a read failed because TCP keepalive probes went unanswered, which indicates a network
// failure rather than a crash. The error is a timeout, unless a router has reported that it has no route.
func isUnreachable(err error) bool {
	return os.IsTimeout(err) || errmatch.Any(err, syscall.EHOSTUNREACH, syscall.ENETUNREACH)
}

// awaitByte reads and discards one byte. It returns a timeout error if ctx ends first.
func awaitByte(ctx context.Context, c net.Conn) error {
	defer context.AfterFunc(ctx, func() { _ = c.SetReadDeadline(time.Now()) })()
	_, err := io.ReadFull(c, make([]byte, 1))
	return err
}

// serveWatch keeps the primary's end of a watch connection open until the standby disconnects or ctx ends. It writes
// only two bytes, which fit in the socket's send buffer, so the writes cannot block.
func serveWatch(ctx context.Context, link net.Conn) {
	if _, err := link.Write([]byte{watchHello}); err == nil {
		_ = awaitByte(ctx, link)
		_, _ = link.Write([]byte{watchGoodbye})
	}
}
