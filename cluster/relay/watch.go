package relay

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"
)

// watchListener is the listener name of the idle connection through which a standby notices a crash of the primary.
const watchListener = "_watch"

// The primary writes only these two bytes to a watch connection.
const (
	watchHello   = 'H' // the connection is accepted
	watchGoodbye = 'G' // the primary is closing the connection on purpose
)

// redialTimeout is how long a primary has to accept a new watch connection after the previous one broke.
//
// The host of a crashed process usually refuses the connection at once. There is no response, however, if the address
// disappeared with a container, or if a restarted process has already bound the port again.
const redialTimeout = 200 * time.Millisecond

// errWatchUnsupported means that the primary runs a version without watch connections.
var errWatchUnsupported = errors.New("the primary does not accept watch connections")

// Watch detects crashes of the primary until ctx ends. It does nothing while the node named self is the primary.
//
// Watch keeps an idle connection to the primary. If the other side closes that connection without notice and does not
// accept a new one, Watch calls suspect with the primary's epoch. It calls suspect with 0 whenever a primary accepts a
// connection. A suspicion can be wrong, and a frozen or unreachable primary causes none.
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

// watchTerm watches one primary for a crash. It suspects the primary only after having connected to it at least once.
// Without that rule, a firewall that rejects relay connections would cause one failover after another.
func (f *Forwarder) watchTerm(ctx context.Context, e *term, suspect func(epoch uint32)) {
	for pause := minRetry; ; pause = min(2*pause, maxPause) {
		link, err := f.dialWatch(ctx, e, f.o.HandshakeTimeout)
		if errors.Is(err, errWatchUnsupported) {
			return
		}
		for err == nil {
			suspect(0)
			if !awaitBreak(ctx, link) {
				break
			}
			// A dying process closes its sockets one by one. The pause lets it close its listener too, and limits the
			// rate of redials.
			sleep(ctx, minPause)
			if link, err = f.dialWatch(ctx, e, redialTimeout); err != nil {
				suspect(e.primary.Epoch)
				f.log.Info("the primary appears to have crashed", "primary", e.primary.Node, "error", err)
			}
		}
		if !sleep(ctx, pause) {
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
	link, err := f.dial(ctx, e, proxyHeader)
	if err != nil {
		return nil, err
	}
	if err := awaitByte(ctx, link); err != nil {
		_ = link.NetConn().Close()
		if errors.Is(err, io.EOF) {
			err = errWatchUnsupported
		}
		return nil, err
	}
	return link, nil
}

// awaitBreak waits for a watch connection to end, and reports whether the other side closed it without notice. A TCP
// keepalive timeout does not count, because it indicates a network failure.
func awaitBreak(ctx context.Context, link *tls.Conn) bool {
	defer link.NetConn().Close()
	err := awaitByte(ctx, link)
	var netErr net.Error
	timedOut := errors.As(err, &netErr) && netErr.Timeout()
	return err != nil && !timedOut
}

// awaitByte reads and discards one byte. It returns a timeout error if ctx ends first.
func awaitByte(ctx context.Context, c net.Conn) error {
	defer context.AfterFunc(ctx, func() { _ = c.SetReadDeadline(time.Now()) })()
	_, err := io.ReadFull(c, make([]byte, 1))
	return err
}

// serveWatch holds the primary's end of a watch connection until the standby closes it or ctx ends. The writes cannot
// block, because the send buffer is empty.
func serveWatch(ctx context.Context, link net.Conn) {
	if _, err := link.Write([]byte{watchHello}); err == nil {
		_ = awaitByte(ctx, link)
		_, _ = link.Write([]byte{watchGoodbye})
	}
}
