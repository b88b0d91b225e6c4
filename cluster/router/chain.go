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
// after the shard has refused an earlier one. The argument "breaks" says whether a refusal of this call breaks the chain.
// Pass false if a refusal is not final, or if the caller waits for the shard's decision before its next publish.
// The same argument is passed to startOrdered as "repeat".
//
// After a refusal, the shard refuses the publishes that are already in flight. Once the refusal has arrived, this node
// refuses all later ones.
func (m method[In, Out]) startChained(k *conn, c *core.Client, in In, breaks bool, done func(Out, error)) error {
	chain := c.Chain
	if chain == nil {
		return m.startOrdered(k, c, in, breaks, done)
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
	ref := chainRef{chain.ID, breaks, chain.OnlyUnavailable}
	return m.writeOrdered(k, c, &request[In]{As: principalOf(c), Body: in, Chain: ref, Repeat: breaks}, func(out Out, err error) {
		if ref.brokenBy(err) {
			if ref.OnlyUnavailable {
				c.Interrupt(err) // first, so that the client never sees errChainBroken, which it would not retry
			}
			chain.Lock()
			chain.Broken = true
			if k := k.peer.current.Load(); k != nil { // a repeated call ends on a later link
				forgetChainMethod.notify(k, r.broker, chain.ID)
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
