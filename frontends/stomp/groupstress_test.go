package stomp

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/stomp/frame"
)

// groupChecker tracks, for each message group, which client receives it and how many messages are acknowledged.
type groupChecker struct {
	t    *testing.T
	mu   sync.Mutex
	held map[string]*groupEntry
	left atomic.Int32 // messages that are not acknowledged yet
}

type groupEntry struct {
	owner *groupSession
	last  int // number of the last message delivered to the group's current client
	acked int // all messages below this number are acknowledged
}

type groupSession struct {
	peer *peer
	gone bool // the client has disconnected or is about to
}

// delivered checks and records a delivery. The body holds the group's name and the message's number within the group,
// separated by a space.
func (b *groupChecker) delivered(s *groupSession, body string) (*groupEntry, int) {
	var group string
	var n int
	if _, err := fmt.Sscanf(body, "%s %d", &group, &n); err != nil {
		b.t.Error(err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	e := b.held[group]
	if e == nil {
		e = &groupEntry{}
		b.held[group] = e
	}
	switch {
	case e.owner == s && n != e.last+1:
		b.t.Errorf("a client received %q directly after message number %d of the same group, want consecutive numbers", body, e.last)
	case e.owner != s && e.owner != nil && !e.owner.gone:
		b.t.Errorf("message %q went to a new client, but the client that got message %d of the group is still connected", body, e.last)
	case e.owner != s && n != e.acked:
		b.t.Errorf("the group moved to a new client, which first received %q; want the first unacknowledged message, number %d", body, e.acked)
	}
	e.owner, e.last = s, n
	return e, n
}

// Clients with various prefetch limits repeatedly connect, acknowledge some messages and disconnect.
//   - Each message group must go to one client at a time.
//   - The next client must continue after the group's last acknowledged message.
//   - All messages must eventually be consumed.
func TestGroupsWhileSessionsComeAndGo(t *testing.T) {
	address, _ := listenAndServe(t)
	const groupsOf, each, sessions = 20, 60, 6
	b := &groupChecker{t: t, held: make(map[string]*groupEntry)}
	b.left.Store(groupsOf * each)
	var all sync.WaitGroup
	all.Go(func() {
		p, err := dialPeer(address)
		if err != nil {
			t.Error(err)
			return
		}
		defer p.HangUp()
		for n := range each {
			for g := range groupsOf {
				f := &frame.Frame{
					Command: frame.Send, Headers: headers("destination", "/queue/q", "JMSXGroupID", strconv.Itoa(g)),
					Body: fmt.Appendf(nil, "g%d %d", g, n),
				}
				if g == groupsOf-1 {
					err = p.do(f)
				} else {
					err = p.write(f)
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		}
	})
	for i := range sessions {
		all.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(i), 7))
			for b.left.Load() > 0 && !t.Failed() {
				b.session(address, rng)
			}
		})
	}
	all.Wait()
}

// session connects, consumes a random number of messages and disconnects.
func (b *groupChecker) session(address string, rng *rand.Rand) {
	p, err := dialPeer(address)
	if err != nil {
		b.t.Error(err)
		return
	}
	s := &groupSession{peer: p}
	defer func() {
		b.mu.Lock()
		s.gone = true
		b.mu.Unlock()
		p.HangUp()
	}()
	p.subs["s"] = true // the test sends its own SUBSCRIBE, so Receive must not send one
	subscribe := headers("id", "s", "destination", "/queue/q", "ack", "client-individual", "prefetch-count", strconv.Itoa(1+rng.IntN(30)))
	if err := p.do(&frame.Frame{Command: frame.Subscribe, Headers: subscribe}); err != nil {
		b.t.Error(err)
		return
	}
	for range 1 + rng.IntN(80) {
		if b.left.Load() == 0 {
			return
		}
		m, ok, err := p.Receive("s", 200*time.Millisecond)
		if err != nil {
			b.t.Error(err)
			return
		}
		if !ok {
			continue
		}
		e, n := b.delivered(s, string(m.Body))
		if err := p.Ack(m); err != nil {
			b.t.Error(err)
			return
		}
		b.mu.Lock()
		if n != e.acked {
			b.t.Errorf("acknowledged %q out of order, after message %d", m.Body, e.acked-1)
		}
		e.acked = n + 1
		b.mu.Unlock()
		b.left.Add(-1)
	}
}
