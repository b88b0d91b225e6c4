package history

import (
	"errors"
	"net/http"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// Timing of retries.
const (
	retryDelay   = 50 * time.Millisecond // pause after a failed request
	retryTimeout = 90 * time.Second      // only a hang should exceed it
)

// SQSClient is an SQS client that reports the outcome of each request. It has at most one open connection, and is not
// safe for concurrent use.
type SQSClient struct {
	Timeout     time.Duration // time limit for one request
	NextAddress func() string // chooses the broker for each new connection
	Address     string        // the broker of the last request

	conn *harness.SQSClient // nil when disconnected
}

// Close closes the connection. A later request opens a new one.
func (c *SQSClient) Close() {
	if c.conn != nil {
		_ = c.conn.Conn.Close()
		c.conn = nil
	}
}

// CallOnce sends one request without retrying. The outcome is:
//   - OK if the request succeeded.
//   - Failed if the client could not connect or got a 4xx status. For a 4xx, rejection holds the error text.
//   - Unknown after any other error, because the broker may have processed the request.
func (c *SQSClient) CallOnce(action string, in, out any) (o Outcome, rejection string) {
	if c.conn == nil {
		c.Address = c.NextAddress()
		conn, err := harness.NewSQSClient(c.Address, c.Timeout)
		if err != nil {
			time.Sleep(retryDelay)
			return Failed, ""
		}
		c.conn = conn
	}
	err := c.conn.Call(action, in, out)
	var rejected *harness.StatusError
	switch {
	case err == nil:
		if c.conn.Conn.Closing() {
			c.Close()
		}
		return OK, ""
	case errors.As(err, &rejected) && rejected.Status < http.StatusInternalServerError:
		return Failed, rejected.Error()
	}
	c.Close()
	time.Sleep(retryDelay)
	return Unknown, ""
}

// CallWithRetry retries an idempotent request until it succeeds, is rejected or 90 seconds have passed.
func (c *SQSClient) CallWithRetry(action string, in, out any) (Outcome, string) {
	started := time.Now()
	unknown := false
	for {
		o, rejection := c.CallOnce(action, in, out)
		switch {
		case o == OK:
			return o, ""
		case rejection != "" && unknown:
			return Unknown, "" // an earlier attempt may have succeeded
		case rejection != "":
			return o, rejection
		}
		unknown = unknown || o == Unknown
		if time.Since(started) > retryTimeout {
			if unknown {
				return Unknown, ""
			}
			return Failed, ""
		}
	}
}
