package bridge

import (
	"context"
	"net"
	"slices"
	"sync"
	"testing"
	"time"
)

// delayProxy forwards connections to a server with a round-trip delay, until the test ends. It returns its own address.
func delayProxy(t testing.TB, server string, roundTrip time.Duration) string {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	var running sync.WaitGroup
	running.Go(func() {
		for {
			near, err := ln.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", server)
			if err != nil {
				_ = near.Close()
				continue
			}
			context.AfterFunc(t.Context(), func() { _, _ = near.Close(), far.Close() })
			running.Go(func() { copyDelayed(far, near, roundTrip/2) })
			running.Go(func() { copyDelayed(near, far, roundTrip/2) })
		}
	})
	t.Cleanup(func() {
		_ = ln.Close()
		running.Wait()
	})
	return ln.Addr().String()
}

// copyDelayed copies until the source ends, and then closes the target. The delay does not limit the bandwidth.
func copyDelayed(to, from net.Conn, delay time.Duration) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, 1024)
	go func() {
		defer close(chunks)
		for buf := make([]byte, 256<<10); ; {
			n, err := from.Read(buf)
			if err != nil {
				return
			}
			chunks <- chunk{slices.Clone(buf[:n]), time.Now().Add(delay)}
		}
	}()
	for c := range chunks {
		time.Sleep(time.Until(c.due))
		_, _ = to.Write(c.data) // the other direction sees the failure, and closes the source
	}
	_ = to.Close()
}
