package destination

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/wait"
)

// Estimates of a lateReplay's memory.
const (
	lateCopyBytes   = 128 // per message, without its topic
	lateWorkerBytes = 8 << 10
)

// lateReplay copies the large retained messages for which there was no memory when a subscription began.
//
// A copy in a memory queue holds memory until the client has read it, so the wait can be long and runs in the
// background. A copy for a stored queue holds memory only until it is written, so it need not wait for any reader.
type lateReplay struct {
	conn    *Conn
	client  *core.Client // reads the retained messages
	queue   string
	stored  bool
	copies  map[string]*lateCopy // by topic; the map does not change once copying has begun
	charged int
	cancel  context.CancelFunc // set by start
	worker  sync.WaitGroup
}

// lateCopy describes a retained message without holding it.
type lateCopy struct {
	original, id core.MessageID
	size         int
	overtaken    atomic.Bool // a live message of the topic reached the consumer first
	offered      bool        // the copy has reached the consumer; used only by superseded
}

// add postpones the copy of a topic's retained message.
func (r *lateReplay) add(topic string, id core.MessageID, size int) error {
	bytes := lateCopyBytes + len(topic)
	if r.copies == nil {
		r.copies = map[string]*lateCopy{}
		bytes += lateWorkerBytes
	}
	if err := r.conn.conn.Account.Reserve(r.conn.conn.Context(), bytes); err != nil {
		return err
	}
	r.charged += bytes
	r.copies[strings.Clone(topic)] = &lateCopy{original: id, id: core.NewMessageID(), size: size}
	return nil
}

// start calls run in the background.
func (r *lateReplay) start() {
	ctx, cancel := context.WithCancel(r.conn.conn.Context())
	r.cancel = cancel
	r.worker.Go(func() {
		switch err := r.run(ctx); {
		case err == nil, ctx.Err() != nil:
		case errmatch.Any(err, core.ErrNoQueue, core.ErrForbidden): // the consumer reports these
		default:
			r.conn.options.End(err) // so that the client subscribes again
		}
	})
}

// close stops the copying and waits for it to end. The receiver may be nil.
func (r *lateReplay) close() {
	if r == nil {
		return
	}
	if r.cancel != nil {
		r.cancel()
	}
	r.worker.Wait()
	r.conn.conn.Account.Add(-r.charged)
	r.charged = 0
}

// run copies the messages as memory becomes available.
func (r *lateReplay) run(ctx context.Context) error {
	began := time.Now()
	for _, topic := range slices.Sorted(maps.Keys(r.copies)) {
		if err := r.awaitAndCopy(ctx, topic, began); err != nil {
			return err
		}
	}
	return nil
}

func (r *lateReplay) awaitAndCopy(ctx context.Context, topic string, began time.Time) error {
	account := r.conn.conn.Account
	late := r.copies[topic]
	for !late.overtaken.Load() {
		if r.stored {
			if tried, err := r.copyInTurn(ctx, topic, late); tried {
				return err
			}
		}
		admitted := account.MayPrefetch(budget.Replay, 2*late.size) || account.ReplayOverdue(began)
		if admitted && account.TryReserve(late.size) {
			return r.copy(ctx, topic, late)
		}
		if !wait.For(ctx.Done(), budget.RetryPause(began)) {
			return ctx.Err()
		}
	}
	return nil
}

// copyInTurn copies a message to a stored queue, unless another connection is doing so.
func (r *lateReplay) copyInTurn(ctx context.Context, topic string, late *lateCopy) (tried bool, err error) {
	account := r.conn.conn.Account
	turn := &r.conn.server.storingCopy
	if !turn.TryLock() {
		return false, nil
	}
	if account.TryReserve(late.size) {
		defer turn.Unlock()
		return true, r.copy(ctx, topic, late)
	}
	turn.Unlock() // other connections must not wait for this one's memory
	if err := account.Reserve(ctx, late.size); err != nil {
		return true, err
	}
	return true, r.copy(ctx, topic, late)
}

// copy publishes the message to the queue, if it is still retained. A replacement arrives through the binding.
// It frees the memory that the caller has reserved for the message.
func (r *lateReplay) copy(ctx context.Context, topic string, late *lateCopy) error {
	account := r.conn.conn.Account
	defer account.Add(-late.size)
	account.Charge(budget.Replay, late.size) // publishing makes a second copy
	defer account.Charge(budget.Replay, -late.size)

	var batch []core.Message
	err := r.client.Retained().Visit(ctx, topic, "", func(_ string, m *core.Stored) bool {
		if m.ID == late.original {
			out := copyRetained(r.queue, topic, m)
			out.ID = late.id
			batch = append(batch, out)
		}
		return false
	})
	if err != nil || len(batch) == 0 {
		return err
	}
	_, err = r.conn.client.Publish(ctx, r.queue, batch, nil)
	return err
}

// superseded implements push.ConsumeOptions.Superseded. It keeps a copy from following a newer message of its topic.
func (r *lateReplay) superseded(d *core.Delivery) bool {
	late := r.copies[string(d.Topic)]
	if late == nil {
		return false
	}
	if d.ID == late.id {
		late.offered = true
		return late.overtaken.Load()
	}
	if !late.offered {
		late.overtaken.Store(true)
	}
	return false
}
