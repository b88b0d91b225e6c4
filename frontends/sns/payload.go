package sns

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
)

// maxPayloadIdle is how long a large message stays in memory while its endpoint takes none of it.
const maxPayloadIdle = 20 * time.Millisecond

var errMessageGone = errors.New("the message is no longer in the queue")

// payload is the content of a leased message. It drops a large message from memory whenever the request waits for the
// endpoint, and reads it from the queue again on demand. It is safe for concurrent use.
type payload struct {
	broker *core.Client
	queue  string
	at     core.PeekPos
	length int // of the body

	mu         sync.Mutex
	held       *reservation
	message    *core.Stored // nil while dropped
	idle       *time.Timer  // calls drop; nil for a small message
	unreadable bool         // reading the message again has failed
	closed     bool
}

// newPayload moves the content out of d, which keeps only its topic. The payload uses held until it is closed.
func newPayload(broker *core.Client, queue string, d *core.Delivery, held *reservation) *payload {
	at := core.PeekPos{Shard: d.Receipt.Shard, Place: d.Receipt.Ref.Place, Seq: d.Receipt.Ref.Seq}
	p := &payload{broker: broker, queue: queue, at: at, length: len(d.Body), held: held, message: new(d.Stored)}
	d.Stored = core.Stored{Topic: bytes.Clone(d.Topic)}
	if held.size > smallMessageBytes {
		p.idle = time.AfterFunc(maxPayloadIdle, p.drop)
	}
	return p
}

func (p *payload) drop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.closed {
		p.message = nil
		p.held.message.release()
	}
}

// close ends all use of the message. The transport may still try to read it after the request has ended.
func (p *payload) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.message = nil
	p.closed = true
	if p.idle != nil {
		p.idle.Stop()
	}
}

// failed reports whether the message could not be read again, which is not the endpoint's fault.
func (p *payload) failed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.unreadable
}

// use calls f with the message. The function must neither keep the message nor wait for the endpoint.
func (p *payload) use(ctx context.Context, f func(*core.Stored)) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.message == nil {
		if err := p.loadLocked(ctx); err != nil {
			return err
		}
	}
	if p.idle != nil {
		p.idle.Stop()
		defer p.idle.Reset(maxPayloadIdle)
	}
	f(p.message)
	return nil
}

// loadLocked reads the message again. It releases p.mu while it waits for memory.
func (p *payload) loadLocked(ctx context.Context) error {
	p.mu.Unlock()
	c, ok := p.held.memory.messages.take(ctx, p.held.payer, p.held.size, true)
	p.mu.Lock()
	defer c.release()
	if !ok || p.closed {
		return context.Canceled
	}
	got, _, err := p.broker.Peek(ctx, p.queue, p.at, 1)
	if err == nil && (len(got) == 0 || got[0].Seq != p.at.Seq || len(got[0].Body) != p.length) {
		err = errMessageGone
	}
	if err != nil {
		p.unreadable = true
		return err
	}
	p.message = &got[0].Stored
	p.held.message, c = c, p.held.message
	return nil
}

// open returns a request body.
func (p *payload) open(ctx context.Context) (body io.ReadCloser, err error) {
	switch {
	case p.length == 0:
		return http.NoBody, nil
	case p.idle != nil:
		return &payloadReader{payload: p, ctx: ctx}, nil
	}
	// The transport sends a body of this type in the same packet as the headers.
	err = p.use(ctx, func(m *core.Stored) { body = io.NopCloser(bytes.NewReader(m.Body)) })
	return body, err
}

// payloadReader reads the body of a large message.
type payloadReader struct {
	payload *payload
	ctx     context.Context
	offset  int // changed with payload.mu held
}

func (r *payloadReader) Read(b []byte) (n int, err error) {
	if r.offset == r.payload.length {
		return 0, io.EOF
	}
	err = r.payload.use(r.ctx, func(m *core.Stored) {
		n = copy(b, m.Body[r.offset:])
		r.offset += n
	})
	return n, err
}

// Close releases the message and the buffers if the body has been written. Otherwise, the transport may start again on
// another connection.
func (r *payloadReader) Close() error {
	p := r.payload
	p.mu.Lock()
	defer p.mu.Unlock()
	if r.offset == p.length && !p.closed {
		p.message = nil
		p.held.message.release()
		p.held.buffers.release()
	}
	return nil
}
