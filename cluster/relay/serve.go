package relay

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

// Retry backoff limits.
const (
	minPause = 5 * time.Millisecond
	maxPause = time.Second
)

// serve accepts connections until ctx ends or ln fails, and handles each in its own goroutine. It closes ln
// and waits for the handlers before returning.
func serve(ctx context.Context, ln net.Listener, log *slog.Logger, handle func(context.Context, net.Conn)) error {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer crash.Wait(&running)
	defer cancel()
	closing := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(closing)
		_ = ln.Close()
	})
	defer func() {
		if stop() {
			_ = ln.Close()
			return
		}
		<-closing
	}()
	var pause time.Duration
	for {
		c, err := ln.Accept()
		if err == nil {
			pause = 0
			running.Go(func() { handle(ctx, c) })
			continue
		}
		if ctx.Err() != nil {
			return nil
		}
		// Temporary errors, such as running out of file descriptors, must not stop the node.
		var t interface{ Temporary() bool }
		if !errors.As(err, &t) || !t.Temporary() {
			return err
		}
		pause = min(max(2*pause, minPause), maxPause)
		log.Warn("accept failed", "address", ln.Addr().String(), "error", err, "retry_in", pause)
		if !wait.For(ctx.Done(), pause) {
			return nil
		}
	}
}

// addrPort converts a TCP address. It returns the zero value for any other type.
func addrPort(a net.Addr) netip.AddrPort {
	if t, ok := a.(*net.TCPAddr); ok && t != nil {
		return netip.AddrPortFrom(t.AddrPort().Addr().Unmap(), t.AddrPort().Port())
	}
	return netip.AddrPort{}
}

// evictFunc adapts a function to connlimit.Evicter.
type evictFunc func()

// Evict calls f.
func (f evictFunc) Evict() { f() }

// warnInterval is the minimum time between two warnings about rejected connections.
const warnInterval = time.Second
