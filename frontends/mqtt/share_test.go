package mqtt

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"
)

// Workload of the shared subscription test.
const (
	groupMembers          = 4
	groupMessages         = 2000
	messagesPerConnection = 200 // maximum deliveries before a member reconnects
)

// Members of a shared subscription reconnect and acknowledge in random order. Delivery must never stall.
func TestSharedSubscriptionNeverStalls(t *testing.T) {
	address, _ := listenAndServe(t, "mqtt")
	ctx, all := context.WithCancel(t.Context())
	defer all()
	seed := rand.Uint64()
	var mu sync.Mutex
	seen := make(map[string]bool)
	see := func(body string) {
		mu.Lock()
		defer mu.Unlock()
		seen[body] = true
		if len(seen) == groupMessages {
			all()
		}
	}
	var working sync.WaitGroup
	for i := range groupMembers {
		m := groupMember{ctx: ctx, id: fmt.Sprint("member-", i), window: 1 + 3*i, rng: rand.New(rand.NewPCG(seed, uint64(i))), onMessage: see}
		if err := m.connect(address, true); err != nil {
			t.Fatal(err)
		}
		working.Go(func() {
			if err := m.work(address); err != nil {
				t.Errorf("group member %s failed: %v (seed %d)", m.id, err, seed)
			}
		})
	}
	publisher := dialPeer(t, address)
	if err := publisher.connect("v=5 clean"); err != nil {
		t.Fatal(err)
	}
	for i := range groupMessages {
		if err := publisher.publish("work", []byte(strconv.Itoa(i))); err != nil {
			t.Fatal(err)
		}
	}
	select {
	case <-ctx.Done():
	case <-time.After(testTimeout):
		mu.Lock()
		t.Errorf("received %d of %d messages, seed %d", len(seen), groupMessages, seed)
		mu.Unlock()
		all()
	}
	working.Wait()
}

// groupMember consumes a shared subscription until its context is canceled.
type groupMember struct {
	ctx       context.Context
	id        string
	window    int
	rng       *rand.Rand
	onMessage func(body string)
	peer      *peer
	unacked   []uint16 // packet IDs
}

func (m *groupMember) connect(address string, first bool) error {
	conn, err := (&net.Dialer{}).DialContext(m.ctx, "tcp", address)
	if err != nil {
		return err
	}
	m.peer, m.unacked = newPeer(conn), nil
	context.AfterFunc(m.ctx, m.peer.HangUp)
	if err := m.peer.connect(fmt.Sprintf("v=5 id=%s expiry=100 rm=%d", m.id, m.window)); err != nil || !first {
		return err
	}
	if err := m.peer.write("SUBSCRIBE 1 $share/g/work:qos=1"); err != nil {
		return err
	}
	_, err = m.peer.await(packets.Suback, testTimeout)
	return err
}

func (m *groupMember) work(address string) error {
	for {
		err := m.consume(1 + m.rng.IntN(messagesPerConnection))
		m.peer.HangUp()
		if err == nil {
			err = m.connect(address, false)
		}
		if m.ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// consume receives n messages.
func (m *groupMember) consume(n int) error {
	for n > 0 {
		if len(m.unacked) == m.window || len(m.unacked) > 0 && m.rng.IntN(3) == 0 {
			i := m.rng.IntN(len(m.unacked))
			if err := m.peer.write("PUBACK " + strconv.Itoa(int(m.unacked[i]))); err != nil {
				return err
			}
			m.unacked = append(m.unacked[:i], m.unacked[i+1:]...)
			continue
		}
		pk, err := m.peer.await(packets.Publish, testTimeout)
		if err != nil {
			return err
		}
		m.onMessage(string(pk.Payload))
		m.unacked = append(m.unacked, pk.PacketID)
		n--
	}
	return nil
}
