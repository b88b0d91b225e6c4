package link

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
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
