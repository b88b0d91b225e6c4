package natsserver

import (
	"net"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/leasemq/broker/internal/testing/tier"
)

func (q queue) queuedBytes() uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return *q.bytes
}

// blockedConn is a connection whose writes wait until it is closed.
type blockedConn struct {
	net.Conn
	closed chan struct{}
	once   sync.Once
}

func (c *blockedConn) Write([]byte) (int, error) {
	<-c.closed
	return 0, net.ErrClosed
}

func (c *blockedConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

func TestBlockedFollowerHoldsLittleAndCatchesUp(t *testing.T) {
	tier.Integration(t)
	const recordBytes, records = 512 << 10, 5 * minBufferBytes / (512 << 10)
	for _, stage := range []string{"writing", "applying", "copying"} {
		t.Run(stage, func(t *testing.T) {
			s := startServers(t, nil)
			s.open(0).Close()
			for i := range replicas {
				s.await("the replica to vote", func() bool { return s.group(i) != "" && s.running[i].Problem() == "" })
			}
			group, leader := s.group(0), -1
			s.await("a leader", func() bool {
				leader = slices.IndexFunc(s.running[:], func(one *Server) bool { return one.raftNode(group).Leader() })
				return leader >= 0
			})
			follower := s.running[(leader+1)%replicas]
			node, store := follower.raftNode(group), streamStore(accountStreams(follower.nats().GlobalAccount())[0])
			received, committed := raftQueue(node, "entry"), raftQueue(node, "apply")
			s.await("the limit", func() bool {
				received.mu.Lock()
				defer received.mu.Unlock()
				return *received.limit > 0
			})
			nc, _ := s.connect(leader)

			resume, held, limit := node.ResumeApply, received.queuedBytes, uint64(minBufferBytes)
			block := func(mu *sync.RWMutex) {
				mu.Lock()
				resume = mu.Unlock
			}
			switch stage {
			case "writing":
				block(overlapOf(node).log.(*syncedWAL).blocks.mu)
			case "applying":
				block(field[sync.RWMutex](store, "mu"))
				held, limit = committed.queuedBytes, 3*minBufferBytes
			case "copying":
				noError(t, node.PauseApply())
				s.await("the supervisor to notice", func() bool { return follower.Problem() != "" })
				held, limit = func() uint64 { return follower.groups()[group].WAL.Bytes }, 3*minBufferBytes
			}
			for range records {
				if _, err := nc.RequestWithContext(testContext(t), "lease.log.test.g1", make([]byte, recordBytes)); err != nil {
					t.Error(err)
					break
				}
			}
			if n := held(); n == 0 || n > limit {
				t.Errorf("the follower holds %d bytes, want 1 to %d", n, limit)
			}
			resume()
			s.await("the follower to catch up", func() bool { return store.State().Msgs == records })
		})
	}
}

func TestOnlyARouteWithABacklogIsClosed(t *testing.T) {
	tier.Integration(t)
	s := startServers(t, nil)
	one := s.running[0]
	s.open(0)
	route := one.routeClients()[0]
	mu, conn := field[sync.RWMutex](route, "mu"), field[net.Conn](route, "nc")
	mu.Lock()
	blocked := &blockedConn{Conn: *conn, closed: make(chan struct{})}
	*conn = blocked
	mu.Unlock()
	s.await("a ping to wait", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return reflect.ValueOf(route).Elem().FieldByName("out").FieldByName("pb").Int() > 0
	})
	for _, limit := range []int64{minBufferBytes, 0} {
		one.closeSlowRoutes(limit)
		closed := false
		select {
		case <-blocked.closed:
			closed = true
		default:
		}
		if closed != (limit == 0) {
			t.Errorf("with a limit of %d bytes, closed is %t", limit, closed)
		}
	}
}

func TestMessagesCountAsPongs(t *testing.T) {
	tier.Integration(t)
	s := startServers(t, func(_ int, o *Options) { o.NoLog = true })
	var route any
	s.await("a route that has received a message", func() bool {
		return slices.ContainsFunc(s.running[0].routeClients(), func(r any) bool {
			route = r
			return atomic.LoadInt64(field[int64](r, "inMsgs")) > 0
		})
	})
	swapPings(route, -10) // a positive number could close the route
	new(routeTraffic).countAsPongs(s.running[0], time.Now())
	if n := swapPings(route, 0); n < 0 {
		t.Errorf("the number of outstanding pings is still %d", n)
	}
}

// Locking only the Mutex at the start of an RWMutex would not exclude readers.
func TestRouteLockIsAnRWMutex(t *testing.T) {
	routes, _ := reflect.TypeFor[server.Server]().FieldByName("routes")
	client := routes.Type.Elem().Elem().Elem()
	if mu, _ := client.FieldByName("mu"); mu.Type != reflect.TypeFor[sync.RWMutex]() {
		t.Errorf("the lock of a route has the type %v", mu.Type)
	}
}
