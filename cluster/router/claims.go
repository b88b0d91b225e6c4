package router

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/claim"
)

type claimCall struct {
	Session uint64
	Claim   claim.Claim
}

// challenge carries the arguments of core.Claims.Challenge, first to the home shard and then to the claim's holder.
type challenge struct {
	Key     claim.Key
	Request string
	Wait    time.Duration // only in a call
	Session uint64        // the holder; only in an event
}

type holderReply struct {
	Session uint64
	Yields  bool
}

// claimRouter implements core.Claims across shards. All claims are held on the home shard, and directory.go copies the announced
// ones to the other shards.
type claimRouter struct{ router *Router }

// NewClaimSession implements core.Router.
func (v claimRouter) NewClaimSession(c *core.Client, h claim.Holder) claim.Session {
	return &claimSession{router: v.router, client: c, holder: h, id: v.router.lastID.Add(1)}
}

// ListClaims implements core.Router.
func (v claimRouter) ListClaims(ctx context.Context, space string) ([]string, error) {
	return listClaimsMethod.query(ctx, v.router, core.HomeShard, v.router.broker, space)
}

// Challenge implements core.Router.
func (v claimRouter) Challenge(ctx context.Context, key claim.Key, request string, wait time.Duration) (bool, error) {
	return challengeMethod.query(ctx, v.router, core.HomeShard, v.router.broker, challenge{
		Key:     key,
		Request: request,
		Wait:    wait,
	})
}

// claimSession is the calling side of a claim.Session on the home shard. Its claims belong to the current link.
type claimSession struct {
	router *Router
	client *core.Client
	holder claim.Holder
	id     uint64
	ended  atomic.Bool // the session is closed, or has lost a claim that was not optional
}

// linkClaims holds the claim sessions that have used one link. Its lock is held while writing their calls.
type linkClaims struct {
	mu   sync.Mutex
	byID map[uint64]*heldClaims
}

type heldClaims struct {
	session *claimSession
	claims  map[claim.Key]claim.Claim
}

// call sends a call that is safe to repeat on a new link. If the call succeeds, "record" runs with linkClaims.mu held.
func (s *claimSession) call(
	ctx context.Context, m method[claimCall, none], c claim.Claim, record func(*heldClaims),
) error {
	peers := &s.router.peers
	for range 2 {
		if c.Optional && peers.leastBusy(core.HomeShard) == nil {
			break
		}
		_, err := core.Await(ctx, func(done func(none, error)) error {
			return peers.withConn(ctx, core.HomeShard, func(k *conn) error {
				k.claims.mu.Lock()
				defer k.claims.mu.Unlock()
				if s.ended.Load() {
					return context.Canceled
				}
				held := k.claims.joinLocked(s)
				return m.start(k, s.client, claimCall{s.id, c}, func(_ none, err error) {
					if err == nil {
						k.claims.mu.Lock()
						record(held)
						k.claims.mu.Unlock()
					}
					done(none{}, err)
				})
			})
		})
		// An unknown outcome is retried once.
		if !errors.Is(err, core.ErrOutcomeUnknown) {
			return err
		}
	}
	return unavailable(core.HomeShard)
}

// Acquire implements claim.Session.
func (s *claimSession) Acquire(ctx context.Context, c claim.Claim) error {
	return s.call(ctx, acquireMethod, c, func(held *heldClaims) { held.claims[c.Key] = c })
}

// Reserve implements claim.Session. A reservation is stored, so the end of the link only starts its expiry.
func (s *claimSession) Reserve(ctx context.Context, key claim.Key) error {
	return s.call(ctx, reserveMethod, claim.Claim{Key: key}, func(*heldClaims) {})
}

// Release implements claim.Session.
func (s *claimSession) Release(key claim.Key) {
	k := s.homeConn()
	if k == nil {
		return
	}
	var c claim.Claim
	k.claims.mu.Lock()
	held := k.claims.byID[s.id]
	if held != nil {
		c = held.claims[key]
		delete(held.claims, key)
	}
	k.claims.mu.Unlock()
	if c.Announced {
		// Do not wait for the home shard's update, so that the holder's next lookup already misses the claim.
		s.router.broker.Claims().Mirror(c, false)
	}
	if held != nil {
		releaseClaimMethod.notify(k, s.router.broker, claimCall{s.id, claim.Claim{Key: key}})
	}
}

// Close implements claim.Session.
func (s *claimSession) Close() {
	s.ended.Store(true)
	if k := s.homeConn(); k != nil {
		k.claims.mu.Lock()
		defer k.claims.mu.Unlock()
		if k.claims.byID[s.id] != nil {
			delete(k.claims.byID, s.id)
			closeClaimsMethod.notify(k, s.router.broker, s.id)
		}
	}
}

func (s *claimSession) homeConn() *conn { return s.router.peers.all()[core.HomeShard].current.Load() }

func (l *linkClaims) joinLocked(s *claimSession) *heldClaims {
	if l.byID == nil {
		l.byID = map[uint64]*heldClaims{}
	}
	if l.byID[s.id] == nil {
		l.byID[s.id] = &heldClaims{s, map[claim.Key]claim.Claim{}}
	}
	return l.byID[s.id]
}

// end runs when the link has ended. It notifies the sessions that lose a claim that is not optional.
func (l *linkClaims) end(reason error) {
	var lost []*claimSession
	l.mu.Lock()
	for _, held := range l.byID {
		for _, c := range held.claims {
			if !c.Optional && !held.session.ended.Swap(true) {
				lost = append(lost, held.session)
			}
		}
	}
	l.byID = nil
	l.mu.Unlock()
	for _, s := range lost {
		s.holder.Lost(reason)
	}
}

// onChallenge handles a challengeEvent.
func (k *conn) onChallenge(in challenge) {
	k.claims.mu.Lock()
	held := k.claims.byID[in.Session]
	k.claims.mu.Unlock()
	if held != nil {
		yields := held.session.holder.Challenged(in.Key, in.Request)
		challengeResponseMethod.notify(k, k.peer.router.broker, holderReply{in.Session, yields})
	}
}

// servedClaims is the home shard's side of a claimSession.
type servedClaims struct {
	claim.Session
	pending atomic.Int64 // challenges that await the holder's reply
	refused atomic.Bool  // the holder's latest reply
}

// claimSession returns the session with the given ID, and creates it if necessary.
func (s *inbound) claimSession(c *core.Client, id uint64) *servedClaims {
	if served := s.claims[id]; served != nil {
		return served
	}
	served := new(servedClaims)
	served.Session = c.Claims().NewSession(claim.Holder{Challenged: func(key claim.Key, request string) bool {
		// This callback must not wait, so it returns the holder's reply to the previous challenge. If that reply is still
		// missing, it returns true: the holder's shard may have failed, and the end of the link then releases the claim.
		yields := !served.refused.Load()
		yields = served.pending.Add(1) > 1 || yields
		challengeEvent.send(s.peer, challenge{Key: key, Request: request, Session: id})
		return yields
	}})
	if s.claims == nil {
		s.claims = map[uint64]*servedClaims{}
	}
	s.claims[id] = served
	return served
}

// serveClaimCall returns a handler that finds the session in the order of the calls, and then lets f wait.
func serveClaimCall(
	f func(claim.Session, context.Context, claim.Claim) error,
) func(*inbound, *core.Client, claimCall, func(none, error)) error {
	return func(s *inbound, c *core.Client, in claimCall, respond func(none, error)) error {
		session := s.claimSession(c, in.Session)
		s.running.Go(func() { respond(none{}, f(session, s.peer.Context(), in.Claim)) })
		return nil
	}
}

func handleClaims(h handlers) {
	acquireMethod.handle(h, serveClaimCall(claim.Session.Acquire))
	reserveMethod.handle(h, serveClaimCall(func(s claim.Session, ctx context.Context, c claim.Claim) error {
		return s.Reserve(ctx, c.Key)
	}))
	releaseClaimMethod.handle(h, func(s *inbound, _ *core.Client, in claimCall, _ func(none, error)) error {
		if served := s.claims[in.Session]; served != nil {
			served.Release(in.Claim.Key)
		}
		return nil
	})
	closeClaimsMethod.handle(h, func(s *inbound, _ *core.Client, id uint64, _ func(none, error)) error {
		if served := s.claims[id]; served != nil {
			delete(s.claims, id)
			served.Close()
		}
		return nil
	})
	challengeResponseMethod.handle(h, func(s *inbound, _ *core.Client, in holderReply, _ func(none, error)) error {
		if served := s.claims[in.Session]; served != nil {
			served.refused.Store(!in.Yields)
			served.pending.Add(-1)
		}
		return nil
	})
	listClaimsMethod.handleBlocking(h, func(
		ctx context.Context, _ *inbound, c *core.Client, space string,
	) ([]string, error) {
		return c.Claims().List(ctx, space)
	})
	challengeMethod.handleBlocking(h, func(
		ctx context.Context, _ *inbound, c *core.Client, in challenge,
	) (bool, error) {
		return c.Claims().Challenge(ctx, in.Key, in.Request, in.Wait)
	})
	handleDirectory(h)
}
