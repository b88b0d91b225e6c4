package router

import (
	"sync"

	"github.com/leasemq/broker/cluster/internal/link"
)

const (
	maxReceivingBytes  = 8 << 20 // size of the messages that one link's receives have taken, at which further ones wait
	maxUnsizedReceives = 8       // for each user of a link
)

// The receives that wait for a receiveBudget occupy the link's pending calls and its reserve. The calling side therefore
// limits each user's receives to three quarters of both.
const (
	maxPendingReceiveBytes = 768 << 10
	receiveCallBytes       = 256 // without the text that the client chooses
)

// receiveBudget limits the memory of the responses to one link's receives. The link's flow control cannot do so, because
// thousands of receives can start before the first one responds.
type receiveBudget struct {
	peer *link.Peer

	mu    sync.Mutex
	freed sync.Cond // bytes has fallen
	bytes int64
	users map[string]*receivingUser
}

// receivingUser limits a user's receives whose size is not known yet. The limit is per user, because a selector can keep a
// receive in that state for long.
type receivingUser struct {
	unsized  chan struct{} // semaphore
	receives int           // guarded by receiveBudget.mu
}

// receiveCharge is one receive's part of a receiveBudget.
type receiveCharge struct {
	budget *receiveBudget
	name   string
	user   *receivingUser
	bytes  int64 // 0 while the receive holds user.unsized
}

func newReceiveBudget(p *link.Peer) *receiveBudget {
	b := &receiveBudget{peer: p, users: map[string]*receivingUser{}}
	b.freed.L = &b.mu
	return b
}

// admit waits until a receive of the named user may start. Release the charge once the response is written.
func (b *receiveBudget) admit(name string) *receiveCharge {
	b.mu.Lock()
	user := b.users[name]
	if user == nil {
		user = &receivingUser{unsized: make(chan struct{}, maxUnsizedReceives)}
		b.users[name] = user
	}
	user.receives++
	b.mu.Unlock()

	user.unsized <- struct{}{}
	b.mu.Lock()
	for b.bytes >= maxReceivingBytes {
		b.freed.Wait()
	}
	b.mu.Unlock()
	b.peer.AwaitDrain()
	return &receiveCharge{budget: b, name: name, user: user}
}

// add charges a message. It refuses nothing, because the call's own limits bound one response.
func (c *receiveCharge) add(bytes int64) {
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	if c.bytes == 0 && bytes > 0 {
		<-c.user.unsized
	}
	c.bytes += bytes
	c.budget.bytes += bytes
}

func (c *receiveCharge) release() {
	b := c.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if c.bytes == 0 {
		<-c.user.unsized
	}
	c.user.receives--
	if c.user.receives == 0 {
		delete(b.users, c.name)
	}
	b.bytes -= c.bytes
	b.freed.Broadcast()
}
