package admin

import (
	"net/http"
	"sync"
	"time"

	"github.com/leasemq/broker/core/budget"
)

const (
	// memoryUser is the user to whom admin requests are charged. All of them share one user's part of the budget.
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

// reserve waits for the memory to handle a request whose body has at most maxBody bytes.
func (c *chargedWriter) reserve(r *http.Request, maxBody int64) error {
	if r.ContentLength >= 0 {
		maxBody = min(maxBody, r.ContentLength)
	} else {
		maxBody = min(maxBody, maxSettingsBytes) // the size is unknown; maxLargeBodies limits such requests
	}
	if c.account.Reserve(r.Context(), bodyCopies*int(maxBody)) != nil {
		return errBusy
	}
	return nil
}

// Write sends part of the response, which stays charged until the request ends.
func (c *chargedWriter) Write(p []byte) (int, error) {
	c.account.Add(bodyCopies * len(p))
	return c.ResponseWriter.Write(p)
}

// Unwrap lets an [http.ResponseController] reach the underlying writer.
func (c *chargedWriter) Unwrap() http.ResponseWriter { return c.ResponseWriter }

// evict interrupts a stalled upload or download.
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
