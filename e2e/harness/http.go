package harness

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/leasemq/broker/internal/localtoken"
)

// HTTPConn is an HTTP/1.1 client connection that sends raw bytes and never retries.
type HTTPConn struct {
	conn    net.Conn
	reader  *bufio.Reader
	timeout time.Duration
	closing bool
}

// Response is a completely read HTTP response.
type Response struct {
	Status int
	Body   []byte
}

// NewHTTPConn wraps conn. The timeout applies to each read and write.
func NewHTTPConn(conn net.Conn, timeout time.Duration) *HTTPConn {
	return &HTTPConn{conn: conn, reader: bufio.NewReader(conn), timeout: timeout}
}

// Write sends an encoded request.
func (c *HTTPConn) Write(request []byte) error {
	_ = c.conn.SetWriteDeadline(time.Now().Add(c.timeout))
	_, err := c.conn.Write(request)
	return err
}

// Read reads the next response. It returns io.EOF if the server closes the connection before responding.
func (c *HTTPConn) Read() (Response, error) {
	_ = c.conn.SetReadDeadline(time.Now().Add(c.timeout))
	if _, err := c.reader.Peek(1); err != nil {
		return Response{}, err
	}
	resp, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return Response{}, err
	}
	defer resp.Body.Close()
	c.closing = resp.Close
	body, err := io.ReadAll(resp.Body)
	return Response{resp.StatusCode, body}, err
}

// Closing reports whether the last response had the header "Connection: close".
func (c *HTTPConn) Closing() bool { return c.closing }

// Close closes the connection.
func (c *HTTPConn) Close() error { return c.conn.Close() }

// SQSRequest encodes an unsigned request in the AWS JSON protocol.
func SQSRequest(host, action string, payload []byte) []byte {
	return fmt.Appendf(nil, "POST / HTTP/1.1\r\nHost: %s\r\nContent-Type: application/x-amz-json-1.0\r\n"+
		"X-Amz-Target: AmazonSQS.%s\r\nContent-Length: %d\r\n\r\n%s", host, action, len(payload), payload)
}

// Operator returns a client that logs in with a broker's local token where it has to, as the CLI does.
func Operator() *http.Client {
	return &http.Client{Transport: &localtoken.Transport{Next: http.DefaultTransport}}
}

// Get sends a GET request as the [Operator], and returns the response status and body.
func Get(t *testing.T, url string) (status int, body []byte, err error) {
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		return 0, nil, err
	}
	res, err := Operator().Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer res.Body.Close()
	body, err = io.ReadAll(res.Body)
	return res.StatusCode, body, err
}
