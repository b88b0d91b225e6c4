package admin

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
)

const (
	// memoryUserPrefix keeps a user's admin requests apart from the user's other connections in the memory budget.
	memoryUserPrefix = "(admin API) "
	// bodyCopies is how many copies of a request or response body exist while it is decoded or encoded.
	bodyCopies = 3
	// maxMonitorRequests limits the concurrent requests of a user who has only the monitor role. All such users together
	// may occupy half of a listener's connections.
	maxMonitorRequests = 16
)

var errNoMemory = fmt.Errorf("not enough memory: %w", errBusy)

// chargedWriter charges one request and its response to the memory account of their connection.
type chargedWriter struct {
	http.ResponseWriter
	account *budget.Account
	bytes   int
	page    int // the part of bytes that was charged for messages in advance, and that Write has not used
	output  int // the part of bytes that counts as unsent deliveries
}

func newChargedWriter(w http.ResponseWriter, r *http.Request) *chargedWriter {
	return &chargedWriter{ResponseWriter: w, account: callerOf(r).source.conn.Account()}
}

// reserve charges the memory budget for the request's body, which has at most maxBody bytes. It waits if the memory is
// not available yet.
func (c *chargedWriter) reserve(r *http.Request, maxBody int64) error {
	switch {
	case maxBody > 0 && r.ContentLength > maxBody:
		return fmt.Errorf("%w: the request body exceeds %d bytes", core.ErrTooLarge, maxBody)
	case r.ContentLength >= 0:
		maxBody = min(maxBody, r.ContentLength)
	default:
		// The body's size is unknown, so reserve at most maxSettingsBytes. A larger body then uses memory that the
		// budget counts only once it has been read. That excess is bounded, because at most maxLargeBodies
		// requests of unknown size run at once.
		maxBody = min(maxBody, maxSettingsBytes)
	}
	if err := c.checkFits(bodyCopies * maxBody); err != nil {
		return err
	}
	if c.account.Reserve(r.Context(), bodyCopies*int(maxBody)) != nil {
		return errBusy
	}
	c.bytes += bodyCopies * int(maxBody)
	return nil
}

// reservePage charges messages of n bytes that are about to become the response. It fails instead of waiting, because they
// are already in memory.
func (c *chargedWriter) reservePage(n int) error {
	reserve := c.account.TryOverdraw
	if !c.account.Oversized(n) {
		reserve = c.account.TryReserve
		n = bodyCopies * n
	}
	if n > budget.SmallBytes {
		if !reserve(n) {
			return errNoMemory
		}
		c.bytes = c.bytes + n
		c.page = c.page + n
	}
	return nil
}

// grantMessage charges a message of n bytes before it joins the response, and reports whether there is memory for it. It does
// not block. The caller takes the first message in any case, so that clients make progress; Write then charges it.
func (c *chargedWriter) grantMessage(n int64) bool {
	charge := bodyCopies * int(n)
	if c.account.Oversized(int(n)) || c.pageFull(charge) {
		return false
	}
	c.account.Add(charge)
	c.bytes = c.bytes + charge
	c.page = c.page + charge
	return true
}

// receive receives and charges the messages of the response. If there is no memory for the first one, it waits for the
// rest of o.Wait, or for a second if that is longer, and then returns none.
func (c *chargedWriter) receive(
	ctx context.Context, client *core.Client, queue string, o core.ReceiveOptions,
) ([]core.Delivery, error) {
	first := true
	wanted := 0 // the charge that was refused
	o.GrantFirst = true
	o.Grant = func(n int64) bool {
		encoded := base64.StdEncoding.EncodedLen(int(n))
		charge := bodyCopies * encoded
		switch {
		case c.account.Oversized(encoded):
			charge = encoded // Write charges the other copies
			if !first || !c.account.TryReserveOutput(charge, true) {
				return false
			}
		case !c.account.MaySend(charge):
			wanted = charge
			return false
		case !first && c.pageFull(charge):
			return false
		default:
			c.account.Charge(budget.Output, charge)
		}
		first = false
		c.output += charge
		c.bytes += charge
		c.page += charge
		return true
	}
	began := time.Now()
	patience := o.Wait
	for {
		got, err := client.Receive(ctx, queue, o, nil)
		if !errors.Is(err, core.ErrNotGranted) {
			return got, err
		}
		c.releaseOutput() // of messages that were granted, but had expired
		first = true
		if !c.account.AwaitSend(ctx.Done(), wanted, began, patience) {
			if o.AttemptID != "" && ctx.Err() == nil {
				return nil, errNoMemory // after an empty response, the client would abandon an earlier attempt
			}
			return nil, ctx.Err()
		}
		o.Wait = max(0, patience-time.Since(began))
	}
}

// releaseOutput undoes the charges of receive.
func (c *chargedWriter) releaseOutput() {
	c.account.Charge(budget.Output, -c.output)
	c.bytes -= c.output
	c.output = 0
	c.page = 0
}

// pageFull reports whether memory is too short to add a message with the given charge to the response.
func (c *chargedWriter) pageFull(charge int) bool {
	return c.page+charge > budget.SmallBytes && c.account.NearShare()
}

// Write sends part of the response. The bytes count against the memory budget until the request ends.
func (c *chargedWriter) Write(p []byte) (int, error) {
	c.chargeResponse(len(p))
	return c.ResponseWriter.Write(p)
}

// chargeResponse replaces the advance charge for messages with the charge for n bytes of the response.
func (c *chargedWriter) chargeResponse(n int) {
	unreserved := bodyCopies*n - c.page
	c.page = 0
	c.bytes += unreserved
	if c.account.Oversized(n) && c.account.TryOverdraw(n) {
		unreserved -= n
	}
	c.account.Add(unreserved)
}

// Unwrap lets an [http.ResponseController] reach the underlying writer.
func (c *chargedWriter) Unwrap() http.ResponseWriter { return c.ResponseWriter }

func (c *chargedWriter) close() {
	c.releaseOutput()
	c.account.Add(-c.bytes)
}

// tryReserve charges n more bytes until the request ends. It fails if they are not available now.
func (c *chargedWriter) tryReserve(n int) error {
	if !c.account.TryReserve(n) {
		return errNoMemory
	}
	c.bytes += n
	return nil
}

// chargedStream charges each part of a streamed response only while it is being sent. The response does not time out
// as long as it makes progress.
type chargedStream struct{ *chargedWriter }

func (s chargedStream) Write(p []byte) (int, error) {
	_ = extendDeadlines(s.ResponseWriter, writeWait) // fails only if the connection is closed
	s.account.Add(bodyCopies * len(p))
	defer s.account.Add(-bodyCopies * len(p))
	return s.ResponseWriter.Write(p)
}

// requestCounts limits the running requests of one kind, for each user and in all.
type requestCounts struct {
	perUser, max int

	mu     sync.Mutex
	total  int
	byUser map[string]int
}

// add changes the user's count by n. It refuses to exceed a limit.
func (m *requestCounts) add(user string, n int) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.byUser[user]+n > m.perUser || m.total+n > m.max {
		return false
	}
	m.total += n
	m.byUser[user] += n
	if m.byUser[user] == 0 {
		delete(m.byUser, user)
	}
	return true
}
