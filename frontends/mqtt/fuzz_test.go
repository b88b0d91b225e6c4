package mqtt

import (
	"io"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/internal/testing/mqtttest"
)

// seeds returns typical client packet streams.
func seeds(t testing.TB) (all [][]byte) {
	t.Helper()
	for _, text := range []string{
		"CONNECT v=5 id=a clean expiry=5 will=w:x willuser=a:b user=u pass=p; SUBSCRIBE 1 t/#:qos=2 $share/g/t:qos=1 sub=3; PUBLISH t/a qos=2 id=1 p=x alias=1 user=a:b expiry=3; PUBREL 1; DISCONNECT",
		"CONNECT v=4 id=b; SUBSCRIBE 1 #:qos=1; PUBLISH t qos=1 id=1 p=x retain; PUBACK 1; UNSUBSCRIBE 2 #; PINGREQ; DISCONNECT",
		"CONNECT v=3 id=c clean; PUBLISH t p=x; PUBREC 4; PUBCOMP 5; HEX f0 00",
	} {
		version := byte(5)
		b, err := mqtttest.Encode(text, &version)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, b)
	}
	return all
}

// FuzzConnection sends arbitrary bytes to a server. TestMain detects leaked goroutines.
func FuzzConnection(f *testing.F) {
	for _, b := range seeds(f) {
		f.Add(b)
	}
	s := newPipeServer(f)
	f.Fuzz(func(t *testing.T, stream []byte) { feed(t, s, stream) })
}

// pipeServer serves one in-memory connection at a time.
type pipeServer struct {
	*server
	ln *frontendtest.PipeListener
}

func newPipeServer(t testing.TB, options ...func(*Plugin)) pipeServer {
	ln := frontendtest.NewPipeListener()
	return pipeServer{serveOn(t, "mqtt", ln, options...), ln}
}

// feed sends a stream on a new connection and waits until the server has cleaned up.
func feed(t testing.TB, s pipeServer, stream []byte) {
	conn, deadline := s.ln.Dial(t), time.Now().Add(testTimeout)
	go func() { _, _ = io.Copy(io.Discard, conn) }()
	_ = conn.SetWriteDeadline(deadline)
	_, _ = conn.Write(stream) // the server may close before reading everything
	_ = conn.Close()
	for ; s.traffic.Sockets() > 0; runtime.Gosched() {
		if time.Now().After(deadline) {
			t.Fatalf("connection did not close after input %x", stream)
		}
	}
}

// TestMutatedStreams sends valid streams with random mutations.
func TestMutatedStreams(t *testing.T) {
	s := newPipeServer(t)
	seed := rand.Uint64()
	rng := rand.New(rand.NewPCG(seed, 1))
	good := seeds(t)
	for range 300 {
		stream := append([]byte(nil), good[rng.IntN(len(good))]...)
		for range 1 + rng.IntN(3) {
			switch at := rng.IntN(len(stream)); rng.IntN(3) {
			case 0:
				stream[at] = byte(rng.Uint32())
			case 1:
				stream = append(stream[:at:at], stream[at+1:]...)
			default:
				stream = append(stream[:at:at], append([]byte{byte(rng.Uint32())}, stream[at:]...)...)
			}
			if len(stream) == 0 {
				break
			}
		}
		feed(t, s, stream)
	}
	if t.Failed() {
		t.Logf("seed %d", seed)
	}
	if n := s.sessions.registry.online.Load(); n != 0 {
		t.Errorf("%d client IDs are still registered", n)
	}
}

// A large declared packet length must not cause a large allocation before the bytes arrive.
func TestDeclaredLengthIsNotPreallocated(t *testing.T) {
	s := newPipeServer(t)
	version := byte(5)
	hello, err := mqtttest.Encode("CONNECT v=5 id=a clean", &version)
	if err != nil {
		t.Fatal(err)
	}
	stream := append(hello, "\x30\xff\xff\xff\x03"+strings.Repeat("x", 10)...)
	n := testing.AllocsPerRun(20, func() { feed(t, s, stream) })
	if n > 500 {
		t.Errorf("got %v allocations, want at most 500", n)
	}
	const runs = 200
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range runs {
		feed(t, s, stream)
	}
	runtime.ReadMemStats(&after)
	if got := (after.TotalAlloc - before.TotalAlloc) / runs; got > 256<<10 {
		t.Errorf("allocated %d bytes for %d bytes of input, want at most 256 KiB", got, len(stream))
	}
}
