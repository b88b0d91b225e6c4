package mqtt

import (
	"bufio"
	"bytes"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

// FuzzPacketReader checks the decoders, whose panic would end the process, and that no message exceeds the size limit.
func FuzzPacketReader(f *testing.F) {
	const maxBodyBytes = 16
	for _, version5 := range []bool{true, false} {
		f.Add([]byte("\x32\x12\x00\x01t\x00\x01\x0b\x26\x00\x01k\x00\x01v\x08\x00\x01rm"), version5)
		f.Add([]byte("\x30\x18\x00\x01t\x0001234567890123456789\xd0\x00"), version5)
		for kind := range byte(16) {
			f.Add([]byte{kind << 4, 7, 0, 1, 4, 0x1f, 0, 1, 'x'}, version5)
		}
	}
	pool, buffer := budget.NewPool(1<<30, slog.New(slog.DiscardHandler)), bufio.NewReaderSize(nil, maxHeadBytes)
	f.Fuzz(func(t *testing.T, input []byte, version5 bool) {
		buffer.Reset(bytes.NewReader(input))
		r := &reader{buffer: buffer, version5: version5, maxBodyBytes: maxBodyBytes, account: pool.Open(0, func() {})}
		defer r.account.Close()
		for p, err := r.next(t.Context()); err == nil; p, err = r.next(t.Context()) {
			if publish, ok := p.Content.(*packets.Publish); ok {
				if len(publish.Payload) > maxBodyBytes {
					t.Fatalf("a message has %d bytes", len(publish.Payload))
				}
				convert(paho.PublishFromPacketPublish(publish))
			}
			r.release()
		}
	})
}

func TestEachEchoIsRecognizedOnceAndForgottenLater(t *testing.T) {
	var e echoes
	now, p := time.Now(), &packets.Publish{Topic: "t", Payload: []byte("m")}
	e.expect(p, now)
	e.expect(p, now)
	if e.take(&packets.Publish{Topic: "u", Payload: p.Payload}, now) || !e.take(p, now) || !e.take(p, now.Add(echoInterval)) {
		t.Error("want two echoes, on their own topic")
	}
	if e.take(p, now.Add(echoInterval)) {
		t.Error("a third message counts as an echo")
	}
	e.expect(p, now.Add(echoInterval))
	e.expect(&packets.Publish{}, now.Add(2*echoInterval))
	if e.take(p, now.Add(3*echoInterval)) {
		t.Error("an echo is still expected after two intervals")
	}
}

func TestMessageThatEndsConnectionsIsSentAloneAndThenPaused(t *testing.T) {
	var s suspects
	now, key := time.Now(), suspectKey{topic: "t"}
	for i := range pauseAfter {
		if alone, err := s.check(key, now); err != nil || alone != (i >= aloneAfter) {
			t.Fatalf("after %d failures: alone = %v, error %v", i, alone, err)
		}
		s.sent(key, now)
		s.connectionEnded(now, now)
	}
	if _, err := s.check(key, now); !errors.Is(err, driver.ErrDestination) {
		t.Errorf("got %v, want a refusal", err)
	}
	if _, err := s.check(key, now.Add(minPause)); err != nil {
		t.Errorf("after the pause: %v", err)
	}
}

func TestOnlyTheMessageThatTheRemoteHoldsIsPaused(t *testing.T) {
	var s suspects
	start := time.Now()
	end := start.Add(time.Minute)
	held := suspectKey{topic: "full"}
	behind := suspectKey{topic: "other"}
	s.sent(held, start)
	s.sent(behind, start.Add(time.Millisecond))
	s.connectionEnded(end, start.Add(holdingAfter))
	if _, err := s.check(held, end); !errors.Is(err, driver.ErrDestination) {
		t.Errorf("the held message: got %v, want a refusal", err)
	}
	if alone, err := s.check(behind, end); alone || err != nil {
		t.Errorf("the message behind it: alone = %v, error %v", alone, err)
	}
}
