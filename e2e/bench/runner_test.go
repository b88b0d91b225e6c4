package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"math"
	"testing"
	"testing/synctest"
	"time"
)

// loopback is a fake driver that passes messages directly from one producer to one consumer.
type loopback struct {
	// route is called after each send with all bodies sent so far. It returns the bodies to deliver to the consumer.
	route    func(sent [][]byte) [][]byte
	neverAck bool
	sent     [][]byte
	from     *producer
	to       *consumer
}

func (*loopback) configure() error              { return nil }
func (*loopback) setup(context.Context) error   { return nil }
func (*loopback) cleanup(context.Context) error { return nil }
func (*loopback) flush() error                  { return nil }
func (*loopback) close()                        {}

func (l *loopback) connect(_ context.Context, p *producer) (sender, error) {
	l.from = p
	return l, nil
}

func (l *loopback) subscribe(_ context.Context, c *consumer) (func(), error) {
	l.to = c
	return l.close, nil
}

func (l *loopback) send(slot int, batch []message) error {
	if l.neverAck {
		return nil
	}
	l.sent = append(l.sent, bytes.Clone(batch[0].body))
	for _, body := range l.route(l.sent) {
		l.to.deliver(body)
	}
	l.to.settle()
	return l.from.ack(slot)
}

// run runs the workload in fake time.
func (l *loopback) run(t *testing.T, o options) (res *result, err error) {
	o.Producers, o.Consumers, o.Destinations, o.Batch, o.Window, o.Size, o.drain = 1, 1, 1, 1, 2, 100, time.Second
	synctest.Test(t, func(t *testing.T) { res, err = runWorkload(t.Context(), &o, l) })
	return res, err
}

func TestVerificationDetectsFaults(t *testing.T) {
	const foreign = 4
	for name, tt := range map[string]struct {
		o       options
		deliver []int
		want    check
	}{
		"unordered queue":      {options{}, []int{3, 2, 1, 0}, check{}},
		"lost":                 {options{}, []int{0, 1, 3}, check{Lost: 1}},
		"duplicated":           {options{}, []int{0, 1, 1, 2, 3}, check{Duplicated: 1}},
		"corrupt":              {options{}, []int{0, 1, foreign, 2, 3}, check{Corrupt: 1}},
		"reordered":            {options{ordered: true}, []int{1, 0, 2, 3}, check{Reordered: 1}},
		"interleaved groups":   {options{FIFO: true, Groups: 2}, []int{1, 3, 0, 2}, check{}},
		"reordered in a group": {options{FIFO: true, Groups: 2}, []int{2, 1, 0, 3}, check{Reordered: 1}},
	} {
		l := loopback{route: func(sent [][]byte) (bodies [][]byte) {
			if len(sent) == 4 {
				for _, i := range tt.deliver {
					bodies = append(bodies, append(sent, []byte("foreign"))[i])
				}
			}
			return bodies
		}}
		wantOK := tt.want == check{}
		tt.o.Count, tt.want.Sent, tt.want.Received = 4, 4, 4-tt.want.Lost
		if res, err := l.run(t, tt.o); err != nil || res.Check != tt.want || (res.Check.err() == nil) != wantOK {
			t.Errorf("%s: got %v (error %v), want %v", name, res.Check, err, tt.want)
		}
	}
}

func TestVerifierRejectsUnexpectedMessages(t *testing.T) {
	v := newVerifier(&options{Producers: 2, Consumers: 2, Destinations: 2})
	v.recordSend(1, 1)
	for name, s := range map[string]stamp{"unsent": {}, "misrouted": {producer: 1}, "unknown producer": {producer: 2}} {
		if v.recordDelivery(0, s) {
			t.Errorf("case %q: the verifier accepted an invalid delivery", name)
		}
	}
}

func TestAheadLimitsUnconsumedMessages(t *testing.T) {
	l := loopback{route: func([][]byte) [][]byte { return nil }}
	if res, err := l.run(t, options{Count: 100, Ahead: 7}); err != nil || res.Check != (check{Sent: 7, Lost: 7}) {
		t.Errorf("got %v (error %v), want 7 messages sent and all 7 lost", res.Check, err)
	}
}

func TestWindowLimitsUnacknowledgedSends(t *testing.T) {
	l := loopback{neverAck: true}
	if res, err := l.run(t, options{Count: 100}); err == nil || res.Check.Sent != 2 {
		t.Errorf("got %v (error %v), want 2 sent and an error", res.Check, err)
	}
}

// One send blocks for 2 s of a 10 s run. A fifth of all messages are scheduled during that time and go out up to 2 s
// late. The latency percentiles must include those delays, not just the one slow send.
func TestFixedRateAvoidsCoordinatedOmission(t *testing.T) {
	l := loopback{route: func(sent [][]byte) [][]byte {
		if len(sent) == 800 {
			time.Sleep(2 * time.Second)
		}
		return sent[len(sent)-1:]
	}}
	res, err := l.run(t, options{Rate: 100, Warmup: 5 * time.Second, Duration: 10 * time.Second})
	if err != nil || math.Abs(res.PerSecond-100) > 1 || len(res.Latency) != 2 {
		t.Fatalf("got %+v (error %v), want 100 messages per second", res, err)
	}
	for _, p := range res.Latency {
		if p.P50 != 0 || math.Abs(p.P90-1000) > 20 || math.Abs(p.Max-2000) > 20 {
			t.Errorf("got %+v, want p50 0 ms, p90 1000 ms and max 2000 ms", p)
		}
	}
}

func TestEveryBodyByteIsVerified(t *testing.T) {
	want := stamp{producer: 65535, seq: 1 << 40, due: time.Hour}
	for _, pool := range []*bodyPool{newBodyPool(1, 200, true), newJSONPool(1, 200)} {
		body := pool.append(nil, want)
		if got, ok := pool.parse(body); !ok || got != want {
			t.Fatalf("parse = %v, %t, want %v", got, ok, want)
		}
		for i := range body {
			body[i] ^= 1
			if _, ok := pool.parse(body); ok {
				t.Errorf("a change in byte %d of %q was not detected", i, body)
			}
			body[i] ^= 1
		}
	}
}

func TestJSONBodiesAreValid(t *testing.T) {
	for _, size := range []int{minJSONBytes, 200, 65536} {
		if body := newJSONPool(1, size).append(nil, stamp{seq: 7}); len(body) != size || !json.Valid(body) {
			t.Errorf("want %d bytes of JSON, got %d: %.300s", size, len(body), body)
		}
	}
}

func TestMessageThatDoesNotMatchTheSelectorIsMisrouted(t *testing.T) {
	v := newVerifier(&options{Producers: 1, Consumers: 3, Destinations: 1, Selectors: true})
	v.recordSend(0, 5)
	if v.recordDelivery(0, stamp{seq: 4}) || !v.recordDelivery(1, stamp{seq: 4}) {
		t.Errorf("want only the second consumer to get the fifth message: %v", v.check())
	}
}

func TestBodiesAreIncompressible(t *testing.T) {
	var compressed bytes.Buffer
	pool, w := newBodyPool(1, 4096, false), gzip.NewWriter(&compressed)
	for seq := range int64(100) {
		w.Write(pool.append(nil, stamp{seq: seq}))
	}
	w.Close()
	if compressed.Len() < 98*4096 {
		t.Errorf("%d bytes of bodies compressed to %d bytes, want them to be incompressible", 100*4096, compressed.Len())
	}
}
