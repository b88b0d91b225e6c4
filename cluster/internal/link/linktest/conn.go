package linktest

import (
	"bytes"
	"io"
	"net"
	"os"
	"strconv"
	"sync"
	"time"
)

// pipe is one direction of a connection. Network.mu guards its fields.
//
// Writes never block; the link's flow control bounds the buffer. The NATS client holds a mutex while it writes, and
// synctest cannot advance its clock while another goroutine waits for a mutex.
type pipe struct {
	route   *route
	drop    *int // the route's count of data frames to drop in this direction
	changed *sync.Cond

	incomplete bytes.Buffer // written bytes that are not yet a whole NATS command
	readable   bytes.Buffer

	deadline                   time.Time // for reads
	timer                      *time.Timer
	readerClosed, writerClosed bool
}

// write makes whole NATS commands readable, except for the data frames that are to be dropped.
func (p *pipe) write(b []byte) {
	p.incomplete.Write(b)
	for {
		size, isData := nextCommand(p.incomplete.Bytes())
		if size == 0 {
			break
		}
		if command := p.incomplete.Next(size); isData && *p.drop > 0 {
			*p.drop--
		} else {
			p.readable.Write(command)
		}
	}
	p.changed.Broadcast()
}

// nextCommand returns the size of the first NATS command in b, including its payload, and whether the command carries a
// data frame. The size is zero if the command is incomplete.
func nextCommand(b []byte) (size int, isData bool) {
	size = bytes.IndexByte(b, '\n') + 1
	fields := bytes.Fields(b[:size])
	if len(fields) < 3 {
		return size, false
	}
	switch string(fields[0]) {
	case "PUB", "HPUB", "MSG", "HMSG":
		payloadSize, _ := strconv.ParseUint(string(fields[len(fields)-1]), 10, 30) // NATS rejects an invalid size
		size += int(payloadSize) + len("\r\n")
		if size > len(b) {
			return 0, false
		}
		return size, bytes.HasSuffix(fields[1], []byte(".data"))
	}
	return size, false
}

// closeReader discards the unread bytes and makes reads and writes fail.
func (p *pipe) closeReader() {
	p.readerClosed = true
	p.incomplete = bytes.Buffer{}
	p.readable = bytes.Buffer{}
	p.setDeadline(time.Time{})
}

// setDeadline sets the read deadline and wakes the reader.
func (p *pipe) setDeadline(deadline time.Time) {
	if p.timer != nil {
		p.timer.Stop()
	}
	p.deadline = deadline
	if !deadline.IsZero() {
		p.timer = time.AfterFunc(time.Until(deadline), func() {
			p.changed.L.Lock()
			defer p.changed.L.Unlock()
			p.changed.Broadcast()
		})
	}
	p.changed.Broadcast()
}

// conn is one end of a connection.
type conn struct {
	mu            *sync.Mutex // Network.mu
	in, out       *pipe
	local, remote int
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for p := c.in; ; p.changed.Wait() {
		switch {
		case p.readerClosed:
			return 0, net.ErrClosed
		case !p.deadline.IsZero() && !time.Now().Before(p.deadline):
			return 0, os.ErrDeadlineExceeded
		case p.route.paused:
		case p.readable.Len() > 0:
			n, _ := p.readable.Read(b)
			if p.readable.Len() == 0 {
				p.readable = bytes.Buffer{} // frees unread data, which would distort the memory measurements of tests
			}
			return n, nil
		case p.writerClosed:
			return 0, io.EOF
		}
	}
}

// Write implements net.Conn.
func (c *conn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch p := c.out; {
	case p.writerClosed || c.in.readerClosed:
		return 0, net.ErrClosed
	case !p.readerClosed:
		p.write(b)
	case !p.route.paused:
		return 0, io.ErrClosedPipe
	}
	return len(b), nil
}

// Close implements net.Conn. The other end can still read the bytes that have been written.
func (c *conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closePipes()
	return nil
}

// closePipes closes this end of the connection. The caller must hold c.mu.
func (c *conn) closePipes() {
	c.in.closeReader()
	c.out.writerClosed = true
	c.out.changed.Broadcast()
}

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return address(c.local) }

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return address(c.remote) }

// SetDeadline implements net.Conn.
func (c *conn) SetDeadline(t time.Time) error { return c.SetReadDeadline(t) }

// SetReadDeadline implements net.Conn.
func (c *conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.in.readerClosed {
		return net.ErrClosed
	}
	c.in.setDeadline(t)
	return nil
}

// SetWriteDeadline implements net.Conn. It does nothing, because writes never block.
func (c *conn) SetWriteDeadline(time.Time) error { return nil }
