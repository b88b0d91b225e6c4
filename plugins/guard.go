package plugins

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
)

const (
	loginTimeout       = 10 * time.Second
	minSlotsPerAddress = 16
	failurePenalty     = 500 * time.Millisecond
	maxReturning       = 100_000
)

// Guard wraps an authenticator to slow down password guessing, without delaying successful logins or locking any
// account. The node wraps Host.Auth in a Guard.
//
// Each client address has a few slots for concurrent logins, and a failed login occupies its slot for at least half a
// second. When all slots are in use, waiting logins are served round-robin by user name. A login that a
// [SecretRecognizer] recognizes needs no slot.
func Guard(inner Authenticator) Authenticator {
	return &guard{
		inner: inner, slots: max(minSlotsPerAddress, runtime.GOMAXPROCS(0)), seed: maphash.MakeSeed(),
		addresses: make(map[netip.Addr]*addressQueue), returning: make(map[uint64]bool),
	}
}

type guard struct {
	inner Authenticator
	slots int
	seed  maphash.Seed

	mu        sync.Mutex
	addresses map[netip.Addr]*addressQueue
	// returning is the set of users whose last login from an address succeeded. Each key is a hash of the user name and
	// the address. The user's next login from that address does not have to wait for a slot. That login removes the
	// entry, and adds it again only if it succeeds.
	returning map[uint64]bool
}

type addressQueue struct {
	*FairQueue
	logins int // logins that hold or wait for a slot; guarded by guard.mu
}

func (g *guard) Authenticate(ctx context.Context, c Credentials) (core.Principal, error) {
	if c.anonymous() {
		// Do not remember this login as a success, which would exempt the next guess at a token from the throttling.
		return g.inner.Authenticate(ctx, c)
	}
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	if r, ok := g.inner.(SecretRecognizer); ok && r.RecognizesSecret(c) {
		p, err := g.inner.Authenticate(ctx, c)
		return p, markUnavailable(err)
	}
	pair := g.pair(c.User, c.source())
	g.mu.Lock()
	c.returning = g.returning[pair]
	delete(g.returning, pair)
	g.mu.Unlock()
	release, err := g.admit(ctx, c)
	if err != nil {
		return core.Principal{}, err
	}
	start := time.Now()
	p, err := g.inner.Authenticate(ctx, c)
	switch {
	case err == nil:
		// Let this user's next login skip the wait for a slot. Remember the verified name, not the name that the client
		// sent, because the two can differ for a token login. An attacker could otherwise send a valid token of their
		// own together with a victim's user name. The attacker's next guess at the victim's password would then skip
		// the throttling.
		g.remember(g.pair(p.Name, c.source()))
		release()
	case errors.Is(err, ErrBusy):
		release()
	default:
		time.AfterFunc(failurePenalty-time.Since(start), release)
	}
	return p, markUnavailable(err)
}

// markUnavailable makes the error of an interrupted check a temporary one.
func markUnavailable(err error) error {
	if !errors.Is(err, ErrBusy) && (errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)) {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	return err
}

// admit limits concurrent logins from one address by waiting for one of that address's slots. It returns a function
// that frees the slot. A user whose previous login from this address succeeded needs no slot.
func (g *guard) admit(ctx context.Context, c Credentials) (func(), error) {
	if c.returning {
		return func() {}, nil
	}
	source := c.source()
	g.mu.Lock()
	q := g.addresses[source]
	if q == nil {
		q = &addressQueue{FairQueue: NewFairQueue(g.slots)}
		g.addresses[source] = q
	}
	q.logins++
	g.mu.Unlock()
	leave := func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		q.logins--
		if q.logins == 0 {
			delete(g.addresses, source)
		}
	}
	// The "user " prefix keeps the key from being empty. The empty key is priorityKey, so a login without a user name
	// would otherwise get priority.
	release, err := q.acquire(ctx, "user "+c.User)
	if err != nil {
		leave()
		return nil, err
	}
	return func() { release(); leave() }, nil
}

func (g *guard) pair(user string, source netip.Addr) uint64 {
	return maphash.String(g.seed, source.String()+" "+user)
}

func (g *guard) remember(pair uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.returning) == maxReturning {
		for arbitrary := range g.returning {
			delete(g.returning, arbitrary)
			break
		}
	}
	g.returning[pair] = true
}

// source returns the client's IP address, or the zero value if it is unknown. An IPv6 address is reduced to its /64
// prefix, because one host can usually use all addresses in that range.
func (c *Credentials) source() netip.Addr {
	if c.Remote == nil {
		return netip.Addr{}
	}
	host, _, _ := net.SplitHostPort(c.Remote.String())
	ip, _ := netip.ParseAddr(host)
	if ip = ip.Unmap(); ip.Is6() {
		return netip.PrefixFrom(ip, 64).Masked().Addr()
	}
	return ip
}
