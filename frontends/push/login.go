package push

import (
	"errors"
	"os"
	"time"
)

const (
	// slowLogin is how long authentication may take before the server starts to watch for a disconnect.
	slowLogin = 10 * time.Millisecond
	// finalReadTimeout is the timeout of the last check for a disconnect, after a slow login.
	finalReadTimeout = 2 * time.Millisecond
	// maxReadAhead limits the input that is buffered during a login. A client that sends more is assumed to be connected.
	maxReadAhead = 16 << 10
)

// loginState records what happened on a connection while its credentials were being checked.
type loginState struct {
	started   time.Time
	abandoned bool
	input     []byte // read from the socket, but not yet by the handler
}

// LoginAbandoned reports whether the client closed its side of the connection during [Conn.Login]. The handler may
// still execute the requests that the client sent, but must not replace another connection or publish a will.
func (c *Conn) LoginAbandoned() bool { return c.login.abandoned }

// LoginSupersededBy reports whether c must not replace other, because c's login was abandoned or began earlier. Call it
// only after Login has returned on both connections.
func (c *Conn) LoginSupersededBy(other *Conn) bool {
	return c.login.abandoned || c.login.started.Before(other.login.started)
}

// watchLogin calls cancel if the client disconnects. The caller must not read from c until it has called stop.
//
// Reading is the only way to detect a disconnect that works with every transport and behind pipelined requests.
func (c *Conn) watchLogin(cancel func()) (stop func()) {
	c.login.started = time.Now()
	// Setting a deadline fails only on a closed socket, and then the read fails too.
	readFor := func(d time.Duration) { _ = c.Socket.SetReadDeadline(time.Now().Add(d)) }
	readFor(c.server.options.loginTimeout)
	done := make(chan struct{})
	watcher := time.AfterFunc(slowLogin, func() {
		defer close(done)
		if c.readAhead(); c.login.abandoned {
			cancel()
		}
	})
	return func() {
		if !watcher.Stop() {
			readFor(-time.Second)
			<-done
		} else if time.Since(c.login.started) < slowLogin {
			return
		}
		// On a busy machine, the watcher may not have run since the client disconnected.
		readFor(finalReadTimeout)
		c.readAhead()
		readFor(c.server.options.loginTimeout)
	}
}

// readAhead buffers input until the read deadline passes, the buffer is full or the client disconnects.
func (c *Conn) readAhead() {
	l := &c.login
	for chunk := make([]byte, 512); !l.abandoned && len(l.input) < maxReadAhead; {
		n, err := c.Socket.Read(chunk)
		c.server.bytesIn.Add(int64(n))
		l.input = append(l.input, chunk[:n]...)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
		l.abandoned = err != nil
	}
}

// read moves buffered input to p.
func (l *loginState) read(p []byte) int {
	n := copy(p, l.input)
	if l.input = l.input[n:]; len(l.input) == 0 {
		l.input = nil
	}
	return n
}
