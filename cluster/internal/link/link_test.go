package link

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestCallsOfAllSizesGetTheirResponses(t *testing.T) {
	runTest(t, echo, func(t *testing.T, f *fixture) {
		l, h := f.open(nil)
		if l.Remote() != servingEndpoint || h.peer.Remote() != dialingEndpoint {
			t.Fatalf("endpoints are %v and %v", l.Remote(), h.peer.Remote())
		}
		sizes := []int{0, 1, maxFrameBytes, 100, largeRecordBytes + 1, 100, creditBytes + 1, 100}
		for i, size := range sizes {
			in, out := message{N: i, Body: make([]byte, size)}, message{}
			_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(in.Body)
			check(t, <-start(l, &in, &out))
			if out.N != i || !bytes.Equal(in.Body, out.Body) {
				t.Fatalf("wrong response to a call of %d bytes", size)
			}
		}
		synctest.Wait()
		if s := l.Stats(); s.Calls != uint64(len(sizes)) || s.BufferedBytes != 0 || s.BytesSent < creditBytes ||
			s.BytesReceived != s.BytesSent || s.Frames < s.BytesSent/maxFrameBytes || l.Pending() != 0 {
			t.Errorf("stats are %+v with %d pending calls", s, l.Pending())
		}
	})
}

func TestResponsesAndEventsArriveInTheOrderSent(t *testing.T) {
	var requests []*Request
	hold := func(r *Request) error {
		requests = append(requests, r)
		return r.Decode(&message{})
	}
	runTest(t, hold, func(t *testing.T, f *fixture) {
		var got []int
		l, h := f.open(func(_ Op, decode func(any) error) error {
			var n int
			err := decode(&n)
			got = append(got, n)
			return err
		})
		for op := range Op(2) {
			var n int
			check(t, l.Call(op, message{}, &n, func(error) { got = append(got, n) }))
			check(t, l.Notify(op+10, message{}))
		}
		synctest.Wait()
		for i, op := range []Op{0, 10, 1, 11} {
			if requests[i].Op != op {
				t.Fatalf("request %d has operation %d, want %d", i, requests[i].Op, op)
			}
		}
		requests[2].Respond(1)
		requests[2].Respond(-1) // ignored: a second response
		requests[1].Respond(-1) // ignored: a notification
		h.peer.Event(0, 2)
		requests[0].Respond(3)
		synctest.Wait()
		if !slices.Equal(got, []int{1, 2, 3}) || l.Err() != nil {
			t.Errorf("got %v, link error %v", got, l.Err())
		}
	})
}

func TestLostFrameEndsTheLink(t *testing.T) {
	for name, c := range map[string]struct{ responses, last bool }{
		"request": {false, false}, "last request": {false, true}, "response": {true, false}, "last response": {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			handled := 0
			runTest(t, func(r *Request) error { handled++; return echo(r) }, func(t *testing.T, f *fixture) {
				l, h := f.open(nil)
				check(t, <-start(l, message{}, nil))
				f.DropFrames(dialingShard, servingShard, 1, c.responses)
				began, first := time.Now(), start(l, message{}, nil)
				synctest.Wait()
				if !c.last {
					wantError(t, <-start(l, message{}, nil), ErrUnknown)
				}
				wantError(t, <-first, ErrUnknown)
				wantErrorText(t, l.Err(), "frame lost")
				<-h.closed
				if elapsed := time.Since(began); elapsed > busyPingInterval {
					t.Errorf("the loss was detected after %v", elapsed)
				}
				if !c.responses && handled != 1 {
					t.Errorf("%d requests were handled after the gap", handled-1)
				}
			})
		})
	}
}

func TestCloseFailsPendingCallsInOrderAndClosesTheHandler(t *testing.T) {
	runTest(t, func(*Request) error { return nil }, func(t *testing.T, f *fixture) {
		l, h := f.open(nil)
		var failed []int
		for i := range 20 {
			check(t, l.Call(1, message{}, nil, func(err error) {
				if !errors.Is(err, ErrUnknown) || errors.Is(err, ErrClosed) || isClosed(l.Done()) {
					t.Errorf("call failed with %v; Done is closed: %t", err, isClosed(l.Done()))
				}
				failed = append(failed, i)
			}))
		}
		l.Close()
		synctest.Wait()
		if len(failed) != 20 || !slices.IsSorted(failed) || !isClosed(l.Done()) || !isClosed(h.closed) {
			t.Errorf("failed calls: %v; link done: %t; handler closed: %t", failed, isClosed(l.Done()), isClosed(h.closed))
		}
		wantError(t, <-start(l, message{}, nil), ErrClosed)
		wantError(t, l.Notify(1, nil), ErrClosed)
		wantError(t, l.AwaitCredit(t.Context()), ErrClosed)
	})
}

func TestSilentLinkEndsOnTheDialingSideFirst(t *testing.T) {
	runTest(t, echo, func(t *testing.T, f *fixture) {
		l, h := f.open(nil)
		time.Sleep(time.Minute) // the last ping is sent at the end of this minute
		synctest.Wait()
		check(t, l.Err())
		f.Pause(dialingShard, servingShard)
		began := time.Now()
		<-l.Done()
		if elapsed := time.Since(began); elapsed != pingTimeout || h.peer.Context().Err() != nil {
			t.Errorf("the link ended after %v; server side: %v", elapsed, h.peer.Context().Err())
		}
		<-h.closed
		if elapsed := time.Since(began); elapsed != silenceTimeout {
			t.Errorf("the handler was closed after %v", elapsed)
		}
		wantError(t, context.Cause(h.peer.Context()), errSilent)
	})
}

func TestCallbacksMayCallAndNotify(t *testing.T) {
	var ops []Op
	runTest(t, func(r *Request) error { ops = append(ops, r.Op); return echo(r) }, func(t *testing.T, f *fixture) {
		var l *Link
		var h *testHandler
		l, h = f.open(func(Op, func(any) error) error {
			return errors.Join(l.Notify(1, nil), l.Call(2, nil, nil, func(err error) {
				if err := errors.Join(err, l.Notify(3, nil), l.Call(4, nil, nil, func(error) {})); err != nil {
					t.Error(err)
				}
			}))
		})
		h.peer.Event(0, message{N: 1})
		synctest.Wait()
		if !slices.Equal(ops, []Op{1, 2, 3, 4}) {
			t.Errorf("handled %v; link error: %v", ops, l.Err())
		}
	})
}

func TestFailedCallNeverLooksUnwritten(t *testing.T) {
	runTest(t, func(*Request) error { return nil }, func(t *testing.T, f *fixture) {
		l, h := f.open(func(Op, func(any) error) error { return ErrNoCredit })
		result := start(l, nil, nil)
		h.peer.Event(0, nil)
		if err := <-result; !errors.Is(err, ErrUnknown) || errors.Is(err, ErrNoCredit) || errors.Is(err, ErrClosed) {
			t.Errorf("call failed with %v", err)
		}
	})
}

func TestValueThatCannotBeEncodedEndsTheLink(t *testing.T) {
	type unregistered struct{ N int }
	for want, value := range map[string]any{
		"encode chan int":        make(chan int),
		"nil pointer":            (*message)(nil),
		"type not registered":    struct{ V any }{unregistered{}},
		"has no exported fields": struct{ n int }{},
	} {
		runTest(t, func(r *Request) error { r.Respond(value); return nil }, func(t *testing.T, f *fixture) {
			l, _ := f.open(nil)
			wantError(t, <-start(l, value, nil), ErrClosed)
			wantErrorText(t, l.Err(), want)

			l, _ = f.open(nil)
			wantError(t, <-start(l, nil, nil), ErrUnknown)
			wantErrorText(t, l.Err(), want)
		})
	}
}

func TestValueOfTheWrongTypeEndsTheLink(t *testing.T) {
	ignoreError := func(r *Request) error { _ = echo(r); return nil }
	runTest(t, ignoreError, func(t *testing.T, f *fixture) {
		l, _ := f.open(nil)
		wantError(t, <-start(l, "text", nil), ErrUnknown)
		wantErrorText(t, l.Err(), "decode *link.message")

		l, _ = f.open(nil)
		wantError(t, <-start(l, message{}, new(string)), ErrUnknown)
		wantErrorText(t, l.Err(), "decode *string")
	})
}

func TestUnknownFieldsAndUndecodedValuesAreSkipped(t *testing.T) {
	type newer struct {
		Added map[string][]message
		N     int
	}
	handle := func(r *Request) error {
		if r.Op == 99 {
			return nil
		}
		return echo(r)
	}
	runTest(t, handle, func(t *testing.T, f *fixture) {
		l, h := f.open(nil)
		in, out := newer{N: 7, Added: map[string][]message{"a": {{N: 1}}}}, newer{}
		h.peer.Event(99, message{Body: make([]byte, 2*largeRecordBytes)})
		h.peer.Event(99, in)
		check(t, l.Notify(99, in))
		check(t, <-start(l, in, &out))
		if out.N != 7 || out.Added != nil {
			t.Errorf("got %+v", out)
		}
	})
}

func TestPingsAreMoreFrequentWhileCallsArePending(t *testing.T) {
	runTest(t, func(*Request) error { return nil }, func(t *testing.T, f *fixture) {
		l, _ := f.open(nil)
		pings := 0
		f.setConfirm(func() error { pings++; return nil })
		for _, want := range []int{20, 100} {
			time.Sleep(10 * time.Second)
			synctest.Wait()
			if pings != want {
				t.Errorf("%d pings in 10 s with %d pending calls, want %d", pings, l.Pending(), want)
			}
			pings = 0
			start(l, nil, nil)
		}
	})
}

func TestHealthReportsAStallAndTheRecovery(t *testing.T) {
	runTest(t, echo, func(t *testing.T, f *fixture) {
		l, _ := f.open(nil)
		_, changed := l.Health()
		awaitChange := func(want bool) {
			t.Helper()
			<-changed
			var stalled bool
			if stalled, changed = l.Health(); stalled != want {
				t.Fatalf("stalled is %t", stalled)
			}
		}
		f.Pause(dialingShard, servingShard)
		began, result := time.Now(), start(l, message{}, nil)
		awaitChange(true)
		if elapsed := time.Since(began); elapsed != busyPingInterval+stallThreshold {
			t.Errorf("stalled after %v", elapsed)
		}
		f.Heal(dialingShard, servingShard)
		awaitChange(false)
		check(t, <-result)
		l.Close()
		awaitChange(true)
	})
}

func TestLinkToAPausedPrimaryStaysOpenButStalled(t *testing.T) {
	runTest(t, echo, func(t *testing.T, f *fixture) {
		l, _ := f.open(nil)
		resume := make(chan error)
		f.setConfirm(func() error { return <-resume })
		result := start(l, message{}, nil)
		time.Sleep(2 * silenceTimeout)
		if stalled, _ := l.Health(); !stalled || l.Pending() != 1 {
			t.Errorf("stalled is %t with %d pending calls", stalled, l.Pending())
		}
		close(resume)
		check(t, <-result)
		synctest.Wait()
		if stalled, _ := l.Health(); stalled {
			t.Errorf("still stalled: %v", l.Err())
		}
	})
}

func TestPingTimeoutCountsFromTheSendingOfThePing(t *testing.T) {
	runTest(t, echo, func(t *testing.T, f *fixture) {
		l, _ := f.open(nil)
		began := time.Now()
		f.setConfirm(func() error {
			time.Sleep(idlePingInterval / 2) // delays the response to the first ping, which is the only one that gets a response
			return nil
		})
		time.Sleep(2*idlePingInterval - time.Millisecond)
		f.Pause(dialingShard, servingShard)
		<-l.Done()
		if elapsed := time.Since(began); elapsed != idlePingInterval+pingTimeout {
			t.Errorf("the link ended after %v", elapsed)
		}
		wantError(t, l.Err(), errPingTimeout)
	})
}

func TestBrokenConnectionEndsTheDialingSideAtOnce(t *testing.T) {
	runTest(t, func(*Request) error { return nil }, func(t *testing.T, f *fixture) {
		l, h := f.open(nil)
		began, result := time.Now(), start(l, nil, nil)
		f.Cut(dialingShard, servingShard)
		wantError(t, <-result, ErrUnknown)
		if elapsed := time.Since(began); elapsed != 0 {
			t.Errorf("the call failed after %v", elapsed)
		}
		<-h.closed
		if elapsed := time.Since(began); elapsed != silenceTimeout {
			t.Errorf("the handler was closed after %v", elapsed)
		}
		_, err := f.dial(DialOptions{From: dialingEndpoint, Shard: servingShard})
		wantErrorText(t, err, "connection refused")
		f.Heal(dialingShard, servingShard)
		f.open(nil)
	})
}

func TestDialIsBounded(t *testing.T) {
	runTest(t, echo, func(t *testing.T, f *fixture) {
		f.Pause(dialingShard, servingShard)
		for timeout, want := range map[time.Duration]time.Duration{time.Second: time.Second, time.Hour: handshakeTimeout} {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			conn, err := f.Dial(ctx, dialingShard, servingShard)
			check(t, err)
			began := time.Now()
			if _, err = Dial(ctx, conn, DialOptions{Shard: servingShard}); err == nil || time.Since(began) != want {
				t.Errorf("Dial returned %v after %v, want an error after %v", err, time.Since(began), want)
			}
			_, err = conn.Read(make([]byte, 1))
			wantError(t, err, net.ErrClosed)
		}
	})
}

// blockingConn lets a test stop all writes, like a TCP connection whose send buffer is full.
type blockingConn struct {
	net.Conn
	block, blocked, closed chan struct{}
}

func (c *blockingConn) Write(b []byte) (int, error) {
	if !isClosed(c.block) {
		return c.Conn.Write(b)
	}
	select {
	case c.blocked <- struct{}{}:
	default:
	}
	<-c.closed
	return 0, io.ErrClosedPipe
}

func (c *blockingConn) Close() error {
	if !isClosed(c.closed) {
		close(c.closed)
	}
	return c.Conn.Close()
}

// This test uses real time, because the NATS client holds a mutex during the blocked write.
func TestBlockedWriteDoesNotBlockCallsOrClose(t *testing.T) {
	inner, err := newFixture(t, echo).Dial(t.Context(), dialingShard, servingShard)
	check(t, err)
	conn := &blockingConn{inner, make(chan struct{}), make(chan struct{}, 1), make(chan struct{})}
	l, err := Dial(t.Context(), conn, DialOptions{Shard: servingShard})
	check(t, err)
	close(conn.block)
	first := start(l, nil, nil)
	<-conn.blocked
	second := start(l, strings.Repeat("x", maxFrameBytes), nil)
	l.Close()
	wantError(t, <-first, ErrUnknown)
	wantError(t, <-second, ErrUnknown)
}
