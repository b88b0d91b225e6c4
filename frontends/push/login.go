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
	// maxReadAhead limits the input that is buffered while watching for a disconnect during a login. At the limit, the
	// server stops reading and assumes that the client is still connected.
	maxReadAhead = 16 << 10
)

// loginState records what happened on a connection while its credentials were being checked.
type loginState struct {
	started   time.Time
	abandoned bool
	input     []byte // bytes that were read from the socket during the login and that the handler has yet to read
}

// LoginAbandoned reports whether the client closed its side of the connection during [Conn.Login]. The handler may
// still execute the requests that such a client has sent. However, the handler must not let the client take over
// another connection's session, and must not publish the client's will message.
func (c *Conn) LoginAbandoned() bool { return c.login.abandoned }

// LoginAge returns the time since the login began. If the node requires no authentication, the result is the same for
// all connections. Call it only after Login has returned. A goroutine other than the handler's must hold the
// connection's lock, because the client may log in again.
func (c *Conn) LoginAge() time.Duration { return time.Since(c.login.started) }

// LoginSupersededBy decides between two connections that claim the same session. It reports whether c must give way to
// the other connection. The newer login wins, so c gives way if its login began first. It also gives way if its client
// disconnected during the login. Call LoginSupersededBy only after Login has returned on both connections.
func (c *Conn) LoginSupersededBy(other *Conn) bool {
	return c.login.abandoned || c.login.started.Before(other.login.started)
}

// watchLogin calls cancel if the client disconnects during authentication. Call the returned function before reading
// from the connection again.
//
// watchLogin detects a disconnect by reading ahead. Unlike peeking at the socket, reading works on every transport, and
// works even if the client has sent more requests after its login request.
func (c *Conn) watchLogin(cancel func()) (stop func()) {
	c.Lock()
	c.login.started = time.Now()
	c.Unlock()
	// readFor sets the read deadline to d from now. It ignores errors, because SetReadDeadline fails only on a closed
	// socket, and the next read then fails too.
	readFor := func(d time.Duration) { _ = c.Socket.SetReadDeadline(time.Now().Add(d)) }
	readFor(c.server.options.loginTimeout)
	done := make(chan struct{})
	watcher := time.AfterFunc(slowLogin, func() {
		defer close(done)
		c.readAhead()
		if c.login.abandoned {
			cancel()
		}
	})
	return func() {
		if !watcher.Stop() {
			readFor(-time.Second) // a past deadline ends the watcher's read
			<-done
		} else if time.Since(c.login.started) < slowLogin {
			return
		}
		// Check once more for a disconnect. On a busy machine, the watcher goroutine may not have run since the client
		// left.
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
		l.input = append(l.input, chunk[:n]...)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
		l.abandoned = err != nil
	}
}

// read fills p with input that was buffered during the login, and removes those bytes from the buffer.
func (l *loginState) read(p []byte) int {
	n := copy(p, l.input)
	if l.input = l.input[n:]; len(l.input) == 0 {
		l.input = nil
	}
	return n
}
