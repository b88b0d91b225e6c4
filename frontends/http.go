package frontends

import (
	"errors"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/leasemq/broker/internal/crash"
)

// MaxHeaders limits the number of headers in an HTTP request. A parsed header is many times larger than its text.
const MaxHeaders = 100

// requestBytes estimates the memory that net/http needs for a connection and the parsed headers of one request, apart
// from their text.
const requestBytes = 40 << 10

// HTTPConnState is the ConnState hook for an [http.Server] that serves a [Listener]. It marks a connection as busy
// during a request, and refuses a request with more than MaxHeaders headers before the server parses them.
func HTTPConnState(nc net.Conn, state http.ConnState) {
	defer crash.Guard()
	c := nc.(*Conn)
	c.SetBusy(state == http.StateActive)
	switch state {
	case http.StateNew:
		c.chargeUntilLogin(requestBytes)
		fallthrough
	case http.StateIdle:
		c.header = headerCounter{active: true}
	case http.StateActive:
		c.header.active = false
	}
}

// headerCounter counts the lines at the start of an HTTP request. Only the goroutine that reads the request uses it.
type headerCounter struct {
	active bool // the end of the header has not been read yet
	inLine bool // the current line is not empty
	lines  int
}

// count scans the next input, and reports whether the request is within MaxHeaders.
func (h *headerCounter) count(p []byte) bool {
	for i := 0; i < len(p) && h.active; i++ {
		switch {
		case p[i] != '\n':
			h.inLine = h.inLine || p[i] != '\r'
		case !h.inLine:
			h.active = h.lines == 0 // empty lines may precede a request
		case h.lines > MaxHeaders:
			h.active = false
			return false
		default:
			h.lines = h.lines + 1
			h.inLine = false
		}
	}
	return true
}

// refuseHeader responds to a request that has too many headers, and closes the connection.
func (c *Conn) refuseHeader() error {
	_ = c.SetWriteDeadline(time.Now().Add(refusalTimeout))
	_, _ = io.WriteString(c, "HTTP/1.1 431 Request Header Fields Too Large\r\nConnection: close\r\n\r\n"+
		"The request has too many headers.\n")
	c.SetLinger(refusalTimeout)
	return errors.Join(net.ErrClosed, c.Close())
}
