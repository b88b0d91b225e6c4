package router

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/core"
)

// chainRef ties a call to a core.PublishChain.
type chainRef struct {
	ID              uint64 // 0 if the call is not part of a chain
	Breaks          bool   // a refusal of this call breaks the chain
	OnlyUnavailable bool   // see core.PublishChain
}

// brokenBy reports whether the call breaks its chain by ending with err, which may be nil.
func (ref chainRef) brokenBy(err error) bool {
	return err != nil && ref.Breaks && (!ref.OnlyUnavailable || errors.Is(err, core.ErrShardUnavailable))
}

// errChainBroken wraps core.ErrRejected, so that the publish is not diverted to another partition.
var errChainBroken = fmt.Errorf("%w: an earlier message of the connection was refused", core.ErrRejected)

// startChained is like startOrdered, for a publish. If the client has a core.PublishChain, the publish is not stored
// after the shard has refused an earlier one: the shard refuses the publishes that are already in flight, and this node
// refuses the later ones.
//
// Set final if the caller will pass a refusal on to the client through done. Such a refusal breaks the chain, unless it
// comes from a stopping primary, in which case the call is held. Clear final if the caller handles a refusal itself, by
// trying another shard or by waiting for a verdict.
func (m method[In, Out]) startChained(k *conn, c *core.Client, in In, final bool, done func(Out, error)) error {
	chain := c.Chain
	if chain == nil {
		return m.startOrdered(k, c, in, final, done)
	}
	r := k.peer.router
	chain.Lock()
	defer chain.Unlock()
	if chain.Broken {
		return errChainBroken
	}
	if chain.ID == 0 {
		chain.ID = r.lastID.Add(1)
	}
	ref := chainRef{ID: chain.ID, Breaks: final, OnlyUnavailable: chain.OnlyUnavailable}
	req := &request[In]{As: principalOf(c), Body: in, Chain: ref, Repeat: final}
	return m.writeOrdered(k, c, req, func(out Out, err error) {
		if ref.brokenBy(err) {
			if ref.OnlyUnavailable {
				// Interrupt before breaking the chain. The client must not see errChainBroken, which it would not retry.
				c.Connection().Interrupt(err)
			}
			chain.Lock()
			chain.Broken = true
			if current := k.peer.current.Load(); current != nil { // differs from k if the call was held
				forgetChainMethod.notify(current, r.broker, chain.ID)
			}
			chain.Unlock()
		}
		done(out, err)
	})
}

// chained runs serve, unless the call belongs to a broken chain.
func (s *inbound) chained(chain chainRef, serve func() error) error {
	if s.brokenChains[chain.ID] {
		return errChainBroken
	}
	err := serve()
	if chain.brokenBy(err) && s.stopping == nil { // the caller repeats what a stopping primary refuses
		s.brokenChains[chain.ID] = true
	}
	return err
}

func serveForgetChain(s *inbound, _ *core.Client, id uint64, _ func(none, error)) error {
	delete(s.brokenChains, id)
	return nil
}
