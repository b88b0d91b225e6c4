package natsserver

import (
	"errors"
	"net"
	"os"
	"runtime"
	"sync/atomic"
	"testing"
	"time"
)

// NATS can call Accept at any moment of the takeover. If that call blocks in the kernel, neither a deadline nor Close
// ends it, and the server cannot shut down until the next connection arrives.
func TestTakeOverEndsAConcurrentAccept(t *testing.T) {
	for round := range 2000 {
		theirs, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		noError(t, err)
		var running atomic.Bool
		accepted := make(chan error, 1)
		go func() {
			running.Store(true)
			for began := time.Now(); time.Since(began) < time.Duration(round%100)*time.Microsecond/2; {
				// Vary the moment of the call. A sleep would be too coarse.
			}
			_, err := theirs.Accept()
			accepted <- err
		}()
		for !running.Load() {
			runtime.Gosched()
		}
		ours, err := takeOver(theirs)
		noError(t, err)
		select {
		case err := <-accepted:
			if !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatalf("round %d: Accept returned %v, want a timeout", round, err)
			}
		case <-time.After(30 * time.Second):
			t.Fatalf("round %d: Accept is still blocked", round)
		}
		noError(t, errors.Join(ours.Close(), theirs.Close()))
	}
}
