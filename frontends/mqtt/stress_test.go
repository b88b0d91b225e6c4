package mqtt

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/internal/testing/tier"
)

// TestNothingIsLostOrRepeated injects disconnects, crashes and out-of-order acknowledgements. It checks that:
//   - QoS 2 messages arrive exactly once, and QoS 1 messages at least once.
//   - Apart from redeliveries, messages arrive in order and within the subscriber's Receive Maximum.
func TestNothingIsLostOrRepeated(t *testing.T) {
	tier.Integration(t)
	rounds := 4
	if testing.Short() {
		rounds = 1
	}
	for round := range rounds {
		seed := rand.Uint64()
		t.Run(strconv.Itoa(round), func(t *testing.T) {
			r := &faultSimulation{t: t, rng: rand.New(rand.NewPCG(seed, 2)), total: 400, ids: map[uint16]bool{}, seen: map[int]int{}, inFlight: map[uint16]int{}}
			r.w = &testNode{t: t, plugin: newTestPlugin(), fs: vfs.NewCrashableMem(), peers: map[string]*scriptPeer{}, vars: map[string]string{}}
			r.w.start()
			defer r.w.stop()
			t.Logf("seed %d", seed)
			r.run()
		})
	}
}

// faultSimulation drives a publisher and a subscriber, both with persistent sessions, from one goroutine.
type faultSimulation struct {
	t     *testing.T
	w     *testNode
	rng   *rand.Rand
	total int

	pub  *peer
	next int // number of the next message to publish
	// inFlight maps the packet ID of each unfinished publish to the number of its message. The number is replaced by -1
	// once the PUBREC has arrived.
	inFlight map[uint16]int
	waiting  int // responses that the publisher expects

	sub     *peer
	window  int
	unacked []packets.Packet // packets that the subscriber has yet to acknowledge
	ids     map[uint16]bool  // QoS 2 packet IDs that await PUBREL
	seen    map[int]int
	newest  [3]int // highest message number received, by QoS
}

// qosOf returns the QoS of message n.
func qosOf(n int) int { return 1 + n%2 }

func (r *faultSimulation) run() {
	progress, deadline := 0, time.Now().Add(testTimeout)
	r.connectSubscriber()
	if _, err := r.sub.await(packets.Suback, testTimeout); err != nil {
		r.t.Fatal(err)
	}
	for !r.t.Failed() && (r.next < r.total || len(r.inFlight) > 0 || len(r.seen) < r.total || len(r.ids) > 0) {
		if time.Now().After(deadline) {
			r.t.Fatalf("stalled: %d messages published, %d in flight, %d received, %d packet IDs awaiting PUBREL", r.next, len(r.inFlight), len(r.seen), len(r.ids))
		}
		if n := r.next + len(r.seen); n > progress {
			progress, deadline = n, time.Now().Add(testTimeout)
		}
		if r.pub == nil {
			r.connectPublisher()
		}
		if r.sub == nil {
			r.connectSubscriber()
		}
		switch n := r.rng.IntN(1000); {
		case n < 2:
			fs := r.w.fs.CrashClone(vfs.CrashCloneCfg{})
			r.drop(&r.pub)
			r.drop(&r.sub)
			r.w.stop()
			r.w.fs = fs
			r.w.start()
		case n < 10:
			r.drop(&r.pub)
		case n < 30:
			r.drop(&r.sub)
		case n < 500:
			r.publishStep()
		default:
			r.subscribeStep()
		}
	}
	r.drop(&r.pub)
	r.drop(&r.sub)
	for n := range r.total {
		if got := r.seen[n]; got == 0 || got > 1 && qosOf(n) == 2 {
			r.t.Errorf("message %d with QoS %d arrived %d times, want at least once (exactly once for QoS 2)", n, qosOf(n), got)
		}
	}
}

func (r *faultSimulation) drop(p **peer) {
	if *p != nil {
		(*p).HangUp()
		*p = nil
	}
}

func (r *faultSimulation) dial(id string, options string) *peer {
	p := newPeer(r.w.ln.Dial(r.t))
	if err := p.connect("v=5 expiry=1000 id=" + id + options); err != nil {
		r.t.Fatal(err)
	}
	return p
}

// connectPublisher reconnects and resends the in-flight packets.
func (r *faultSimulation) connectPublisher() {
	r.pub, r.waiting = r.dial("p", ""), 0
	for n := max(0, r.next-20); n < r.next; n++ {
		id := uint16(1 + n%20)
		if open, ok := r.inFlight[id]; ok {
			r.send(id, open, "dup")
		}
	}
}

func (r *faultSimulation) send(id uint16, n int, dup string) {
	text := fmt.Sprintf("PUBREL %d", id)
	if n >= 0 {
		text = fmt.Sprintf("PUBLISH t qos=%d id=%d p=%d %s", qosOf(n), id, n, dup)
	}
	r.waiting++
	if err := r.pub.write(text); err != nil {
		r.t.Fatal(err)
	}
}

// publishStep publishes the next message or reads a response.
func (r *faultSimulation) publishStep() {
	id := uint16(1 + r.next%20)
	if _, used := r.inFlight[id]; !used && r.next < r.total {
		r.inFlight[id] = r.next
		r.next++
		r.send(id, r.next-1, "")
		return
	}
	if r.waiting == 0 {
		return
	}
	pk, err := r.pub.read(testTimeout)
	if err != nil {
		r.t.Fatalf("the publisher failed to read the broker's response: %v", err)
	}
	r.waiting--
	switch pk.FixedHeader.Type {
	case packets.Pubrec:
		r.inFlight[pk.PacketID] = -1
		r.send(pk.PacketID, -1, "")
	case packets.Puback, packets.Pubcomp:
		delete(r.inFlight, pk.PacketID)
	}
}

func (r *faultSimulation) connectSubscriber() {
	r.window = 1 + r.rng.IntN(8)
	r.sub, r.unacked = r.dial("s", fmt.Sprintf(" rm=%d", r.window)), nil
	if err := r.sub.write("SUBSCRIBE 1 t:qos=2"); err != nil {
		r.t.Fatal(err)
	}
}

// subscribeStep makes the subscriber take one random step: it reads a packet or acknowledges one that it read earlier.
func (r *faultSimulation) subscribeStep() {
	if len(r.unacked) > 0 && r.rng.IntN(2) == 0 {
		i := r.rng.IntN(len(r.unacked))
		pk := r.unacked[i]
		r.unacked = append(r.unacked[:i:i], r.unacked[i+1:]...)
		ack := map[byte]string{packets.Pubrel: "PUBCOMP"}[pk.FixedHeader.Type]
		if pk.FixedHeader.Type == packets.Publish {
			ack = map[byte]string{1: "PUBACK", 2: "PUBREC"}[pk.FixedHeader.Qos]
		}
		if err := r.sub.write(fmt.Sprintf("%s %d", ack, pk.PacketID)); err != nil {
			r.t.Fatal(err)
		}
		return
	}
	pk, err := r.sub.read(time.Millisecond)
	if err != nil {
		return // no packet yet; if the connection is broken, a later step reports it
	}
	switch pk.FixedHeader.Type {
	case packets.Publish:
		r.receive(&pk)
	case packets.Pubrel:
		delete(r.ids, pk.PacketID)
		r.unacked = append(r.unacked, pk)
	}
	open := 0
	for i := range r.unacked {
		if r.unacked[i].FixedHeader.Type == packets.Publish {
			open++
		}
	}
	if open > r.window {
		r.t.Errorf("the subscriber has %d unacknowledged messages, more than its Receive Maximum of %d", open, r.window)
	}
}

func (r *faultSimulation) receive(pk *packets.Packet) {
	n, err := strconv.Atoi(string(pk.Payload))
	if err != nil {
		r.t.Fatal(err)
	}
	r.unacked = append(r.unacked, *pk)
	if pk.FixedHeader.Qos == 2 {
		if r.ids[pk.PacketID] {
			return // a resent QoS 2 message, which the client must ignore
		}
		r.ids[pk.PacketID] = true
	}
	if r.seen[n] == 0 {
		if last := r.newest[pk.FixedHeader.Qos]; n < last {
			r.t.Errorf("message %d arrived after message %d, want publish order", n, last)
		}
		r.newest[pk.FixedHeader.Qos] = n
	}
	r.seen[n]++
}

func TestSharedSubscriptionLimit(t *testing.T) {
	address, _ := listenAndServe(t, "mqtt")
	p := dialPeer(t, address)
	if err := p.connect("v=5 clean"); err != nil {
		t.Fatal(err)
	}
	filters := make([]string, maxGroups+1)
	for i := range filters {
		filters[i] = "$share/g" + strconv.Itoa(i) + "/t:qos=1"
	}
	if err := p.write("SUBSCRIBE 1 " + strings.Join(filters, " ")); err != nil {
		t.Fatal(err)
	}
	ack, err := p.await(packets.Suback, testTimeout)
	if err != nil || len(ack.ReasonCodes) != len(filters) || ack.ReasonCodes[maxGroups-1] != 1 || ack.ReasonCodes[maxGroups] != packets.ErrQuotaExceeded.Code {
		t.Errorf("SUBACK has %d reason codes, ending in %x, error %v; want every filter granted except the last, which exceeds maxGroups", len(ack.ReasonCodes), ack.ReasonCodes[max(0, len(ack.ReasonCodes)-2):], err)
	}
}

// A persistent session stores its shared subscriptions in one record of limited size. A subscription that does not fit
// is refused, and the session continues.
func TestSessionRecordSizeLimit(t *testing.T) {
	address, _ := listenAndServe(t, "mqtt")
	p := dialPeer(t, address)
	if err := p.connect("v=5 clean id=a expiry=60"); err != nil {
		t.Fatal(err)
	}
	long := func(s string) string { return "$share/" + strings.Repeat(s, maxRecordSubBytes/2-100) + "/t" }
	for _, c := range []struct {
		filters string
		codes   []byte
	}{
		{long("a") + " " + long("b") + " " + long("c"), []byte{0, 0, packets.ErrQuotaExceeded.Code}},
		{long("d") + " " + long("a") + " x:qos=0", []byte{packets.ErrQuotaExceeded.Code, 0, 0}},
	} {
		if err := p.write("SUBSCRIBE 1 " + c.filters); err != nil {
			t.Fatal(err)
		}
		if ack, err := p.await(packets.Suback, testTimeout); err != nil || !bytes.Equal(ack.ReasonCodes, c.codes) {
			t.Errorf("got SUBACK reason codes %x, error %v; want codes %x", ack.ReasonCodes, err, c.codes)
		}
	}
	p.HangUp()
	p = dialPeer(t, address)
	if err := p.write("CONNECT v=5 id=a expiry=60"); err != nil {
		t.Fatal(err)
	}
	if ack, err := p.await(packets.Connack, testTimeout); err != nil || !ack.SessionPresent {
		t.Errorf("session was not resumed: %v, error %v", ack, err)
	}
}
