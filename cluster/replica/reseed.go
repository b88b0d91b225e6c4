package replica

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/peers"
	"github.com/leasemq/broker/core"
)

// haltedReportInterval is how often a node that is waiting for a reseed broadcasts its position. It is short so that a
// newly started peer, which may have older data, receives several reports before it can become the primary.
const haltedReportInterval = 200 * time.Millisecond

type reseedRequest struct {
	confirm string
	done    chan error
}

// Reseed starts a new log generation from this node's store. The node must be halted and have the newest store. The
// confirm argument must be the node's name, followed by " without NAME" for each unreachable broker.
func (r *Replica) Reseed(ctx context.Context, confirm string) error {
	req := reseedRequest{confirm: confirm, done: make(chan error, 1)}
	select {
	case r.reseeds <- req:
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(generationPollInterval):
		if waiting := r.logWarning(); waiting != "" {
			return fmt.Errorf("%w: this node is %s", ErrState, waiting)
		}
		return fmt.Errorf("%w: nothing to reseed: this node is consistent with the log or has no data", ErrState)
	}
	select {
	case err := <-req.done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// awaitReseed halts the node until it or a peer starts a new log generation. Until then, the node's status
// shows the given reason.
func (r *Replica) awaitReseed(ctx context.Context, reason error) error {
	r.activity.Store(reason.Error())
	defer r.activity.Store("")
	_, err := r.halt(ctx, nil)
	return err
}

// halt announces the node's position and handles reseed requests. It returns true when a new log generation is open or
// the store turns out to be damaged. It returns false when the timeout fires. A nil timeout never fires.
func (r *Replica) halt(ctx context.Context, timeout <-chan time.Time) (resume bool, err error) {
	var damaged <-chan struct{}
	if store := r.store(); store != nil {
		damaged = store.Damaged()
	}
	poll, report := time.Tick(generationPollInterval), time.Tick(haltedReportInterval)
	for {
		r.announceHalted()
		select {
		case <-ctx.Done():
			return false, ctx.Err()
		case <-timeout:
			return false, nil
		case <-damaged:
			return true, nil
		case req := <-r.reseeds:
			err := r.reseed(ctx, req.confirm)
			req.done <- err
			if err == nil {
				return true, nil
			}
			r.logger.Error("reseed failed", "error", err)
		case <-report:
		case <-poll:
			if r.log.superseded(ctx) {
				return true, r.openLog(ctx)
			}
		}
	}
}

func (r *Replica) reseed(ctx context.Context, confirm string) error {
	if err := r.storeDamage(); err != nil {
		return fmt.Errorf("%w: %w", ErrState, err)
	}
	all, err := r.peerStatuses(ctx)
	if err != nil {
		return err
	}
	if err := checkReseed(r.opts.Node, confirm, r.members.brokers(), all); err != nil {
		return err
	}
	newest, err := r.log.newestGeneration(ctx)
	if err != nil {
		return err
	}
	generation := max(newest, r.store().Applied().Generation) + 1
	at, err := cluster.Reseed(r.store(), generation)
	if err != nil {
		return err
	}
	r.logger.Warn("reseeding the log from this node's store", "generation", generation, "epoch", at.Epoch, "confirmed", confirm)
	return r.openLog(ctx)
}

// checkReseed allows a reseed from this node only if no broker is following the log, no reachable broker has newer
// data, and the confirmation text names every unreachable broker.
func checkReseed(self, confirm string, brokers []string, all []peers.Status) error {
	responded := map[string]bool{}
	var positions []cluster.NodePosition
	for _, s := range all {
		responded[s.Node] = s.Opened()
		if followsLog(s) {
			return fmt.Errorf("%w: %s is following log generation %d; to reseed from this node and discard newer writes on %[2]s, "+
				"stop %[2]s, run 'broker cluster reseed --confirm \"%[4]s without %[2]s\"' on %[4]s, "+
				"and start %[2]s again while that command is waiting", ErrState, s.Node, s.Generation, self)
		}
		if s.Role != peers.RoleWitness && s.HasState() {
			positions = append(positions, cluster.NodePosition{Node: s.Node, At: s.Position()})
		}
	}
	want := self
	for _, name := range brokers {
		if !responded[name] {
			want += " without " + name
		}
	}
	switch newest, err := cluster.Newest(positions); {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrState, err)
	case newest.Node != self:
		return fmt.Errorf("%w: %s has a newer state than this node (%s); run the reseed there", ErrState, newest.Node, self)
	case confirm != want:
		return fmt.Errorf("%w: reseeding discards data that exists only on other brokers; confirm with %q", core.ErrInvalidArgument, want)
	}
	return nil
}

// resumeReseed finishes a reseed that was interrupted between updating the store and creating the new log. If a peer
// has since become the primary on the old log, it returns cluster.ErrGeneration, so this node fetches a snapshot
// instead.
func (r *Replica) resumeReseed(ctx context.Context) error {
	all, err := r.peerStatuses(ctx)
	if err != nil {
		r.logger.Debug("peer status query failed", "error", err)
	}
	at := r.store().Applied()
	for _, s := range all {
		if s.Generation < at.Generation && s.Epoch > at.Epoch {
			return fmt.Errorf("%s has continued log generation %d to epoch %d: %w", s.Node, s.Generation, s.Epoch, cluster.ErrGeneration)
		}
	}
	return r.openLog(ctx)
}
