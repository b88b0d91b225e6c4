package link

import (
	"errors"
	"fmt"
	"sync"
	"time"
)

var errPingTimeout = errors.New("remote shard does not respond to pings")

// pinger sends the pings of the dialing side, tracks the link's health and ends the link when responses stop.
//
// All times are offsets from origin. The value of a ping is the time at which it was queued. The server repeats the
// latest value in each of its frames, so one response covers all earlier pings.
type pinger struct {
	stream *stream
	origin time.Time

	mu          sync.Mutex
	deadline    time.Duration   // when the link ends unless another response arrives
	lastPing    time.Duration   // when the latest ping was sent
	outstanding []time.Duration // pings without a response, oldest first
	lastFrame   time.Duration   // when the latest frame arrived
	roundTrip   time.Duration   // of the latest ping that got a response
	stalled     bool
	changed     chan struct{} // closed and replaced when stalled changes
}

func newPinger(s *stream) *pinger {
	return &pinger{
		stream:   s,
		origin:   time.Now(),
		deadline: handshakeTimeout + pingTimeout,
		changed:  make(chan struct{}),
	}
}

// start treats the end of the handshake as the first successful ping. That is safe because every request is sent later,
// and each request restarts the server's timeout.
func (p *pinger) start() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastPing = time.Since(p.origin)
	p.deadline = p.lastPing + pingTimeout
}

// run sends pings until the link ends. The function busy reports whether calls are pending.
func (p *pinger) run(busy func() bool) {
	timer := time.NewTimer(busyPingInterval)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
			timer.Reset(p.tick(busy()))
		case <-p.stream.ctx.Done():
			p.health() // announces the end
			return
		}
	}
}

// tick sends a ping if one is due and checks the timeouts. It returns the time until the next tick. An idle link also
// ticks every busyPingInterval, so that calls do not have to reset a timer.
func (p *pinger) tick(busy bool) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Since(p.origin)
	if now >= p.deadline {
		p.stream.end(errPingTimeout)
		return busyPingInterval
	}
	elapsed := now - p.lastPing
	busyPingDue := busy && elapsed >= busyPingInterval
	if busyPingDue || elapsed >= idlePingInterval {
		p.lastPing = now
		p.outstanding = append(p.outstanding, now)
		p.stream.sendPing(uint64(now))
	}
	p.updateHealth(now)
	next := min(now+busyPingInterval-(now-p.lastPing)%busyPingInterval, p.deadline)
	if len(p.outstanding) > 0 && !p.stalled {
		next = min(next, p.stallsAt())
	}
	return next - now
}

// receive processes the ping value of a frame from the server. It returns an error if the frame must not be used.
func (p *pinger) receive(ping uint64) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Since(p.origin)
	if now >= p.deadline { // after a pause of this process, old frames can be read before the timer fires
		return errPingTimeout
	}
	if ping > uint64(p.lastPing) {
		return fmt.Errorf("malformed frame: response to unknown ping %d", ping)
	}
	p.lastFrame = now
	for len(p.outstanding) > 0 && uint64(p.outstanding[0]) <= ping {
		p.roundTrip = now - p.outstanding[0]
		p.deadline = max(p.deadline, p.outstanding[0]+pingTimeout)
		p.outstanding = p.outstanding[1:]
	}
	p.updateHealth(now)
	return nil
}

// keepAlive processes the ping value of a keep-alive frame. It postpones the end of the link, but does not end a stall.
func (p *pinger) keepAlive(ping uint64) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.origin) >= p.deadline {
		return errPingTimeout
	}
	p.deadline = max(p.deadline, min(time.Duration(ping), p.lastPing)+pingTimeout)
	return nil
}

// stallsAt returns when the link counts as stalled unless a frame arrives. A link that is distant or busy is not stalled.
// The caller must hold p.mu, and a ping must be outstanding.
func (p *pinger) stallsAt() time.Duration {
	return max(p.outstanding[0]+p.roundTrip, p.lastFrame) + stallThreshold
}

// updateHealth recomputes p.stalled. The caller must hold p.mu.
func (p *pinger) updateHealth(now time.Duration) {
	overdue := len(p.outstanding) > 0 && now >= p.stallsAt()
	p.setStalled(p.stream.err() != nil || overdue)
}

// setStalled sets p.stalled and announces a change. The caller must hold p.mu.
func (p *pinger) setStalled(stalled bool) {
	if stalled != p.stalled {
		close(p.changed)
		p.stalled = stalled
		p.changed = make(chan struct{})
	}
}

// health implements Link.Health.
func (p *pinger) health() (stalled bool, changed <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stream.err() != nil {
		p.setStalled(true)
	}
	return p.stalled, p.changed
}
