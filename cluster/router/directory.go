package router

import (
	"context"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/claim"
)

// The directory is the set of announced claims; see claim.Claim. The home shard copies it to every other shard. On a new
// link, the home shard announces every claim, calls directoryCompleteMethod, and then announces each change. A shard
// keeps its copy while there is no link.

// announcement reports that an announced claim has been acquired or released.
type announcement struct {
	Claim claim.Claim
	Held  bool
}

// copyDirectory runs on the home shard before a new link is offered to callers. It keeps the other shard's directory
// current until stop is called.
func (k *conn) copyDirectory() (stop func()) {
	broker := k.peer.router.broker
	stop = broker.Claims().Watch(func(c claim.Claim, held bool) {
		announceMethod.notify(k, broker, announcement{c, held})
	})
	directoryCompleteMethod.notify(k, broker, none{})
	return stop
}

// AwaitWatchers implements core.Router. It gives up on a shard after Options.Patience, because the failure of one shard
// must not stop the clients of the others. That shard gets the whole directory with its next link.
func (v claimRouter) AwaitWatchers(ctx context.Context) {
	r := v.router
	ctx, cancel := context.WithTimeout(ctx, r.options.Patience)
	defer cancel()
	var calls sync.WaitGroup
	for shard := range r.peers.all() {
		calls.Go(func() { _, _ = barrierMethod.query(ctx, r, shard, r.broker, none{}) })
	}
	calls.Wait()
}

// AwaitDirectory implements core.Router.
func (v claimRouter) AwaitDirectory(ctx context.Context) error {
	r := v.router
	_, err := r.peers.await(ctx, core.HomeShard)
	if err == nil && !r.directoryCurrent.Load() {
		err = unavailable(core.HomeShard)
	}
	return err
}

// directoryCopy is the state of a link over which this shard receives the directory.
type directoryCopy struct {
	complete bool
	received map[claim.Key]struct{} // the claims that arrived before the copy was complete
}

// completeDirectory removes the claims that were released while there was no link.
func (s *inbound) completeDirectory() {
	claims := s.router.broker.Claims()
	var stale []claim.Claim
	stop := claims.Watch(func(c claim.Claim, _ bool) {
		if _, ok := s.directory.received[c.Key]; !ok {
			stale = append(stale, c)
		}
	})
	stop()
	for _, c := range stale {
		claims.Mirror(c, false)
	}
	s.directory = directoryCopy{complete: true}
	s.router.directoryCurrent.Store(true)
}

// closeClaims releases the claims of a link that has ended.
func (s *inbound) closeClaims() {
	for _, served := range s.claims {
		served.Close()
	}
	if s.directory.complete {
		s.router.directoryCurrent.Store(false)
	}
}

func handleDirectory(h handlers) {
	announceMethod.handle(h, func(s *inbound, c *core.Client, in announcement, _ func(none, error)) error {
		c.Claims().Mirror(in.Claim, in.Held)
		if d := &s.directory; !d.complete {
			if d.received == nil {
				d.received = map[claim.Key]struct{}{}
			}
			d.received[in.Claim.Key] = struct{}{}
		}
		return nil
	})
	directoryCompleteMethod.handle(h, func(s *inbound, _ *core.Client, _ none, _ func(none, error)) error {
		s.completeDirectory()
		return nil
	})
}
