package admin

import (
	"net/http"
	"sync"
	"time"

	"github.com/leasemq/broker/core/budget"
)

const (
	// memoryUser is the user name under which admin requests are charged to the client memory budget. Because all admin
	// requests share this name, their total memory is limited like that of a single user.
	memoryUser = "(admin API)"
	// bodyCopies is how many copies of a request or response body exist while it is decoded or encoded.
	bodyCopies = 3
)

// chargedWriter charges one request and its response to the node's memory budget.
type chargedWriter struct {
	http.ResponseWriter
	account *budget.Account

	mu     sync.Mutex
	closed bool // the handler has returned, so the ResponseWriter must not be used
}

func newChargedWriter(w http.ResponseWriter, pool *budget.Pool) *chargedWriter {
	c := &chargedWriter{ResponseWriter: w}
	c.account = pool.Open(0, c.evict)
	c.account.SetUser(memoryUser)
	return c
}

// reserve charges the memory budget for the request's body, which has at most maxBody bytes. It waits if the memory is
// not available yet.
func (c *chargedWriter) reserve(r *http.Request, maxBody int64) error {
	if r.ContentLength >= 0 {
		maxBody = min(maxBody, r.ContentLength)
	} else {
		// The body's size is unknown, so reserve at most maxSettingsBytes. A larger body then uses memory that the
		// budget does not count. That excess is bounded, because at most maxLargeBodies requests of unknown size run at
		// once.
		maxBody = min(maxBody, maxSettingsBytes)
	}
	if c.account.Reserve(r.Context(), bodyCopies*int(maxBody)) != nil {
		return errBusy
	}
	return nil
}

// Write sends part of the response. The bytes count against the memory budget until the request ends.
func (c *chargedWriter) Write(p []byte) (int, error) {
	c.account.Add(bodyCopies * len(p))
	return c.ResponseWriter.Write(p)
}

// Unwrap lets an [http.ResponseController] reach the underlying writer.
func (c *chargedWriter) Unwrap() http.ResponseWriter { return c.ResponseWriter }

// evict is called when the memory budget needs this request's memory back. It interrupts the stalled upload or
// download.
func (c *chargedWriter) evict() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed {
		control := http.NewResponseController(c)
		_ = control.SetReadDeadline(time.Now())
		_ = control.SetWriteDeadline(time.Now())
	}
}

func (c *chargedWriter) close() {
	c.account.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
}
