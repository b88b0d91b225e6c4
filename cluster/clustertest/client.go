package clustertest

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/wait"
)

// client simulates the broker's core on the primary. It reads the node's store, and submits changes that depend on the
// values it read.
type client struct {
	world *simulation
	node  *node
	gate  *Gate
	store *Store
	lease *cluster.Lease

	mu      sync.Mutex
	busy    map[string]bool // keys with an uncommitted change
	pending sync.WaitGroup
}

// run performs random operations until ctx ends, and then waits for its pending changes.
func (c *client) run(ctx context.Context) error {
	defer c.pending.Wait()
	for {
		if wait.Sleep(ctx, c.world.between(opInterval/2, 3*opInterval/2)) != nil || c.gate.Pass() != nil {
			return nil
		}
		if c.world.intN(4) == 0 {
			c.read()
			continue
		}
		for range 1 + c.world.intN(3) { // pipeline several changes
			c.submit()
		}
	}
}

func (c *client) key() string { return "k" + strconv.Itoa(c.world.intN(keys)) }

// read looks up a key and records the read for the final consistency check. It then calls Lease.Confirm, as a frontend
// does before it responds. Only if Confirm succeeds does the read count as a response to a client. Such a read must
// reflect every write that was acknowledged before the lookup.
func (c *client) read() {
	w := c.world
	began := time.Now()
	_, _, at := c.store.Read(c.key())
	i := w.recordEvent(event{read: true, node: c.node.name, epoch: c.lease.Epoch(), seq: at.Seq})
	c.pending.Go(func() {
		if c.lease.Confirm() != nil {
			w.count("reads refused")
			return
		}
		if time.Since(began) > 0 {
			w.count("reads that waited")
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		w.events[i].leaseValid = true
	})
}

// submit picks a random key and submits a change to it. The change deletes the key if it exists, and creates it
// otherwise.
func (c *client) submit() {
	key := c.key()
	c.mu.Lock()
	if c.busy[key] {
		c.mu.Unlock()
		return
	}
	c.busy[key] = true
	c.mu.Unlock()
	owner, owned, _ := c.store.Read(key)
	if !owned && c.node.full.Load() {
		c.mu.Lock()
		delete(c.busy, key)
		c.mu.Unlock()
		return
	}
	o := c.world.newOp(key, owner, !owned)
	c.pending.Add(1)
	c.lease.Submit(o.change(c.world.began, c.world.padding()), func(pos change.Pos, err error) {
		defer c.pending.Done()
		c.mu.Lock()
		delete(c.busy, key)
		c.mu.Unlock()
		if err == nil && c.gate.Pass() == nil {
			c.world.recordEvent(event{
				node:       c.node.name,
				epoch:      c.lease.Epoch(),
				seq:        uint64(pos),
				leaseValid: c.lease.Valid(),
				op:         o,
			})
			c.world.checkSyncAll(c.store, uint64(pos))
		}
	})
}

// padding returns a random number of filler bytes for a change.
func (w *simulation) padding() int {
	switch {
	case w.sim.SmallLog && w.intN(2) == 0:
		return 1500
	case w.intN(8) == 0:
		return 200
	}
	return 0
}

func (w *simulation) newOp(key, owner string, claim bool) op {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ops++
	return op{id: w.ops, key: key, claim: claim, previousOwner: owner}
}

func (w *simulation) recordEvent(e event) (index int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.events = append(w.events, e)
	return len(w.events) - 1
}

// change returns the change that creates or deletes o's key. A created key's value is the operation's ID followed by
// the given number of filler bytes. The filler can make the change large enough to span several log records.
func (o op) change(began time.Time, padding int) *change.Change {
	owner := fmt.Sprint("op", o.id) + strings.Repeat(".", padding)
	c := &change.Change{Time: time.Since(began).Milliseconds()}
	if o.claim {
		c.Edits = append(c.Edits, change.Edit{Kind: change.EditPutRecord, Key: []byte(o.key), Value: []byte(owner)})
	} else {
		c.Edits = append(c.Edits, change.Edit{Kind: change.EditDropRecord, Key: []byte(o.key)})
	}
	return c
}
