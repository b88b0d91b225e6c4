package router

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/core"
)

type commitCall struct {
	Tx     core.StagedTx
	Queues []queueRef // every queue that the transaction names
}

// committer commits each transaction on one shard.
type committer struct{ router *Router }

// Commit implements core.Router.
func (v committer) Commit(
	ctx context.Context, c *core.Client, tx *core.StagedTx, done func(core.TxResult, error),
) error {
	r := v.router
	// Retry for a limited time in two cases:
	//   - A stopping primary has refused the transaction, and the next primary may accept it.
	//   - The transaction is deduplicated, so only one shard can take it. Wait even if that shard has been down for a
	//     long time. After an immediate failure, the client would reconnect and send again in a busy loop.
	for began := time.Now(); ; {
		err := v.try(ctx, c, tx, done)
		unavailable := errors.Is(err, core.ErrShardUnavailable)
		repeat := unavailable && (tx.Producer != (core.ProducerSeq{}) || asStopping(err) != nil)
		if !repeat || c.Connection().Interrupted() || time.Since(began) > r.options.Patience ||
			!r.sleep(ctx, minRedialPause) {
			return err
		}
	}
}

// try offers the transaction to the shards that can run it, starting with this one, until a shard accepts it.
func (v committer) try(ctx context.Context, c *core.Client, tx *core.StagedTx, done func(core.TxResult, error)) error {
	r := v.router
	routes, err := v.resolve(ctx, c, tx)
	if err != nil {
		return err
	}
	if len(tx.Ops)+len(tx.Records) == 0 {
		done(core.TxResult{}, nil)
		return nil
	}
	p, err := planOf(tx, routes)
	if err != nil {
		return err
	}
	in := &commitCall{Tx: *tx}
	for name, route := range routes {
		in.Queues = append(in.Queues, queueRef{name, route.UID})
	}
	moved := r.movedQueues(tx, routes)
	if err := r.producers.prepare(ctx, p.shards[0], moved); err != nil {
		return err
	}
	var refusal error
	for shards := p.shards; len(shards) > 0; {
		shard := r.shard
		if slices.Contains(shards, shard) {
			err = v.commitHere(c.Local(), in, done)
		} else {
			k, unreachable := r.peers.await(ctx, shards...)
			if unreachable != nil {
				return cmp.Or(refusal, unreachable)
			}
			shard = k.shard
			k.peer.awaitCopy(ctx, in.Queues...)
			err = (&remoteCommit{router: r, client: c, moved: moved, done: done}).start(ctx, shard, in)
		}
		if !divertible(err) {
			return err
		}
		shards = without(shards, shard)
		refusal = preferredRefusal(refusal, err)
	}
	return refusal
}

// resolve returns the routes of the transaction's queues. It removes the settlements whose messages are gone because
// their queue has been deleted or their shard has retired, which the engine would also ignore.
func (v committer) resolve(ctx context.Context, c *core.Client, tx *core.StagedTx) (map[string]core.Route, error) {
	r := v.router
	routes := map[string]core.Route{}
	for i := 0; i < len(tx.Ops); i++ {
		op := &tx.Ops[i]
		if op.Topic != nil {
			continue
		}
		route, known := routes[op.Queue]
		var err error
		if !known {
			route, err = r.route(ctx, c, op.Queue)
		}
		if op.Settlement != nil {
			shard := shardOf(op.Settlement)
			switch state := r.shards.state(shard); {
			case err == core.ErrNoQueue || state == Retired:
				if op.MustHold {
					return nil, fmt.Errorf("queue %q: %w", op.Queue, core.ErrNotHeld)
				}
				tx.Ops = slices.Delete(tx.Ops, i, i+1)
				i--
				continue
			case shard != core.HomeShard && !state.inUse():
				return nil, fmt.Errorf("queue %q: %w", op.Queue, core.ErrBadReceipt)
			}
		}
		if err != nil {
			return nil, err
		}
		routes[op.Queue] = route
	}
	return routes, nil
}

// commitHere commits a transaction on this shard. It plans the transaction again with this shard's own catalog entries,
// because the caller's may be older or newer.
func (v committer) commitHere(c *core.Client, in *commitCall, done func(core.TxResult, error)) error {
	r := v.router
	if err := r.Suspended(); err != nil {
		return err
	}
	r.gate.RLock()
	defer r.gate.RUnlock()
	routes := make(map[string]core.Route, len(in.Queues))
	for _, q := range in.Queues {
		route, err := r.servedRoute(q)
		if err != nil {
			return err
		}
		routes[q.Name] = route
	}
	p, err := planOf(&in.Tx, routes)
	if err != nil {
		// The caller's catalog entries allow the transaction, so one side is out of date. A retry succeeds, or reports
		// the real error, once both sides have the same catalog entries.
		return fmt.Errorf("%w: shard %d has other definitions of the transaction's queues; try again",
			core.ErrShardUnavailable, r.shard)
	}
	// A consumer must be able to finish its work on a draining shard, even if that work produces new messages.
	state := r.shards.state(r.shard)
	refusedByDrain := state == Draining && !p.settles
	if state == Retired || refusedByDrain || !slices.Contains(p.shards, r.shard) {
		return fmt.Errorf("%w: shard %d does not take the transaction's messages", core.ErrShardUnavailable, r.shard)
	}
	for _, q := range r.movedQueues(&in.Tx, routes) {
		if !r.producers.isReady(r.endpoint(), q) {
			return fmt.Errorf("%w: shard %d has not imported the producer history of queue %q yet",
				core.ErrShardUnavailable, r.shard, q.Queue.Name)
		}
	}
	return in.Tx.Commit(c, done)
}

// remoteCommit is a transaction that is sent to another shard.
type remoteCommit struct {
	router *Router
	client *core.Client
	moved  []movedQueue
	done   func(core.TxResult, error)

	verdict *verdict              // nil if start does not wait
	leases  map[core.Seq]*session // the session leases that the transaction ends; guarded by conn.mu
}

// start sends the transaction, and waits until the shard has accepted or refused it. A frontend must know that before it
// treats the transaction's deliveries as acknowledged.
//
// For a deduplicated transaction, start does not wait. Such a transaction is an ordinary send, which must be pipelined.
func (rc *remoteCommit) start(ctx context.Context, shard int, in *commitCall) error {
	if in.Tx.Producer == (core.ProducerSeq{}) {
		rc.verdict = newVerdict()
	}
	size := 0
	for i := range in.Tx.Ops {
		if op := &in.Tx.Ops[i]; op.Message != nil {
			size = max(size, op.Message.CountedBytes())
		} else if op.Topic != nil {
			size = max(size, largest(op.Topic.Messages))
		}
	}
	err := rc.router.peers.withConn(ctx, shard, func(k *conn) error {
		return k.inTurn(rc.client, size, func() error { return rc.write(k, in) })
	})
	if err != nil || rc.verdict == nil {
		return err
	}
	select {
	case err := <-rc.verdict.refusal:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (rc *remoteCommit) write(k *conn, in *commitCall) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	err := commitMethod.startChained(k, rc.client, *in, rc.verdict == nil, func(out core.TxResult, err error) {
		rc.finish(k, out, err)
	})
	if err != nil {
		return err
	}
	// Forget the leases now. A released message can be delivered again before the response arrives.
	for i := range in.Tx.Ops {
		if s := in.Tx.Ops[i].Settlement; s != nil && k.holders[s.Receipt.Ref.Seq] != nil {
			if rc.leases == nil {
				rc.leases = map[core.Seq]*session{}
			}
			rc.leases[s.Receipt.Ref.Seq] = k.holders[s.Receipt.Ref.Seq]
			k.forgetLeaseLocked(s.Receipt.Ref.Seq)
		}
	}
	if rc.verdict != nil {
		rc.verdict.request(k, rc.client)
	}
	return nil
}

func (rc *remoteCommit) finish(k *conn, out core.TxResult, err error) {
	if err != nil && !errors.Is(err, core.ErrOutcomeUnknown) {
		rc.restoreLeases(k)
		if errors.Is(err, core.ErrShardUnavailable) {
			rc.router.producers.forget(k.link.Remote(), rc.moved)
		}
	}
	if rc.verdict == nil || !rc.verdict.decide(err) {
		rc.done(out, err)
	}
}

// restoreLeases records that the sessions still hold the messages of a refused transaction.
func (rc *remoteCommit) restoreLeases(k *conn) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for seq, s := range rc.leases {
		if s.leases != nil && k.holders[seq] == nil {
			s.leases[seq] = struct{}{}
			k.holders[seq] = s
		}
	}
}

func handleTransactions(h handlers) {
	commitMethod.handle(h, func(s *inbound, c *core.Client, in commitCall, respond func(core.TxResult, error)) error {
		for _, q := range in.Queues {
			if _, err := s.awaitRoute(q); err != nil {
				return err
			}
		}
		return committer{s.router}.commitHere(c, &in, respond)
	})
	barrierMethod.handle(h, func(_ *inbound, _ *core.Client, _ none, respond func(none, error)) error {
		respond(none{}, nil)
		return nil
	})
	importProducersMethod.handleBlocking(h, func(
		ctx context.Context, s *inbound, _ *core.Client, q movedQueue,
	) (none, error) {
		return none{}, s.router.producers.importHistory(ctx, q)
	})
	exportProducersMethod.handleBlocking(h, serveExportProducers)
}
