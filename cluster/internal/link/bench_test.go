//go:build unix

package link

import (
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// BenchmarkEcho measures 256-byte calls over loopback TCP without TLS. Each concurrent caller is a goroutine that waits
// for its response. The CPU time covers both sides of the link, including NATS.
func BenchmarkEcho(b *testing.B) {
	for _, callers := range []int{1, 10, 64} {
		b.Run(fmt.Sprintf("concurrent=%d", callers), func(b *testing.B) {
			l := openOverTCP(b, echo)
			var calls atomic.Int64
			var running sync.WaitGroup
			b.ReportAllocs()
			b.ResetTimer()
			before := cpuTime(b)
			for range callers {
				running.Go(func() {
					in, out, result := message{Body: make([]byte, 256)}, message{}, make(chan error, 1)
					done := func(err error) { result <- err }
					for calls.Add(1) <= int64(b.N) {
						err := l.Call(1, &in, &out, done)
						if err == nil {
							err = <-result
						}
						if err != nil {
							b.Error(err)
							return
						}
					}
				})
			}
			running.Wait()
			b.ReportMetric(float64(cpuTime(b)-before)/float64(b.N), "cpu-ns/call")
			b.ReportMetric(float64(b.N)/float64(l.Stats().Frames), "calls/frame")
		})
	}
}

// BenchmarkLargeEcho measures a call with ten bodies of 16 MiB, which is the largest batch.
func BenchmarkLargeEcho(b *testing.B) {
	l := openOverTCP(b, func(r *Request) error {
		var bodies [][]byte
		err := r.Decode(&bodies)
		r.Respond(bodies)
		return err
	})
	in := slices.Repeat([][]byte{make([]byte, 16<<20)}, 10)
	b.SetBytes(10 * 16 << 20)
	b.ReportAllocs()
	for b.Loop() {
		check(b, <-start(l, in, new([][]byte)))
	}
}

func openOverTCP(b *testing.B, handle func(*Request) error) *Link {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	check(b, err)
	serve(b, ln, ServerOptions{Accept: func(*Peer) Handler {
		return &testHandler{handle: handle, closed: make(chan struct{})}
	}})
	conn, err := net.Dial("tcp", ln.Addr().String())
	check(b, err)
	l, err := Dial(b.Context(), conn, DialOptions{From: dialingEndpoint, Shard: servingShard})
	check(b, err)
	b.Cleanup(l.Close)
	return l
}

// cpuTime returns the user and system CPU time of the process.
func cpuTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	check(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
