package link

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"testing"
	"testing/synctest"
)

// Shards of different releases exchange these bytes. The values inside records are frozen by a test of package router.
func TestEncodingIsStable(t *testing.T) {
	h := hello{From: Endpoint{1, 2, 3}, Shard: 4, ID: 0xab}
	request, err := json.Marshal(h)
	check(t, err)
	response, err := json.Marshal(welcome{Self: h.From, Error: "e"})
	check(t, err)
	header, err := new(encoder).encode(record{op: 7, id: 300}, nil)
	check(t, err)
	goodbye := frame{goodbye: true, number: 2, consumed: 3, ping: 4, payload: []byte{5}}.appendTo(nil)
	for _, c := range []struct{ got, want string }{
		{helloSubject, "link.v2.hello"},
		{h.subject() + requestDirection + dataContent, "link.1.2.3.ab.request.data"},
		{h.subject() + responseDirection + controlContent, "link.1.2.3.ab.response.control"},
		{string(request), `{"From":{"Shard":1,"Generation":2,"Epoch":3},"Shard":4,"ID":171}`},
		{string(response), `{"Self":{"Shard":1,"Generation":2,"Epoch":3},"Error":"e"}`},
		{fmt.Sprintf("%x", goodbye), "1a01" + "0000000000000002" + "0000000000000003" + "0000000000000004" + "05"},
		{fmt.Sprintf("%x", header), "0007ac02"},
		{fmt.Sprint(valueFlag, resetFlag), "1 2"},
	} {
		if c.got != c.want {
			t.Errorf("got %s, want %s", c.got, c.want)
		}
	}
}

func TestMalformedFrameEndsTheLink(t *testing.T) {
	longID := append([]byte{0, 0}, bytes.Repeat([]byte{0xff}, 11)...)
	for want, b := range map[string][]byte{
		"malformed frame of 3 bytes":  {1, 2, 3},
		"malformed frame of 26 bytes": make([]byte, frameHeaderBytes),
		"acknowledges 9 bytes":        frame{consumed: 9}.appendTo(nil),
		"unknown flags":               frame{number: 1, payload: []byte{0x80, 0, 0}}.appendTo(nil),
		"overflows":                   frame{number: 1, payload: longID}.appendTo(nil),
		"decode":                      frame{number: 1, payload: []byte{valueFlag, 0, 0, 1, 0x7e}}.appendTo(nil),
	} {
		runTest(t, echo, func(t *testing.T, f *fixture) {
			l, h := f.open(nil)
			h.peer.receive(b)
			<-l.Done()
			wantErrorText(t, l.Err(), want)

			l, _ = f.open(nil)
			if err := l.receive(b); err != nil {
				wantErrorText(t, err, want)
				return
			}
			<-l.Done()
			wantErrorText(t, l.Err(), want)
		})
	}
}

func TestUnsolicitedResponseEndsTheLink(t *testing.T) {
	runTest(t, echo, func(t *testing.T, f *fixture) {
		l, h := f.open(nil)
		h.peer.write(record{id: 7}, nil)
		<-l.Done()
		wantErrorText(t, l.Err(), "unknown call 7")

		l, h = f.open(nil)
		h.peer.stream.sendPing(7)
		<-l.Done()
		wantErrorText(t, l.Err(), "unknown ping 7")
	})
}

func TestSenderThatIgnoresFlowControlEndsTheLink(t *testing.T) {
	s, payload := newStream(t.Context()), make([]byte, creditBytes+1)
	check(t, s.receive(frame{number: 1, payload: payload}))
	wantErrorText(t, s.receive(frame{number: 2, payload: payload}), "ignores flow control")
}

func TestUnknownHeaderFieldsAreIgnored(t *testing.T) {
	want := frame{number: 1, consumed: 2, ping: 3, payload: []byte("payload")}
	b := frame{number: 1, consumed: 2, ping: 3, payload: []byte("newpayload")}.appendTo(nil)
	b[0], b[1] = frameHeaderBytes+3, 0x80
	if got, err := parseFrame(b); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
}

// FuzzFrames passes two arbitrary frames to both sides of a link.
func FuzzFrames(f *testing.F) {
	var e encoder
	var records []byte
	for id := range uint64(3) {
		b, err := e.encode(record{1, id}, message{N: 1, Body: []byte("body")})
		check(f, err)
		records = append(records, b...)
	}
	f.Add(frame{number: 1, payload: records[:20]}.appendTo(nil), frame{number: 2, payload: records[20:]}.appendTo(nil))
	f.Add(frame{number: 1, payload: records}.appendTo(nil), frame{goodbye: true, payload: []byte("reason")}.appendTo(nil))
	f.Add(frame{ping: 1}.appendTo(nil), []byte{})
	f.Fuzz(func(t *testing.T, first, second []byte) {
		synctest.Test(t, func(t *testing.T) {
			p := newPeer(context.Background(), Endpoint{})
			go func() { p.stream.end(p.dispatch(&testHandler{handle: echo})) }()

			callbacks := 0
			l := &Link{stream: newStream(context.Background()), done: make(chan struct{}), pending: map[uint64]call{}}
			l.pinger = newPinger(l.stream)
			for range 2 {
				check(t, l.Call(1, nil, &message{}, func(error) { callbacks++ }))
			}
			go l.read(func(_ Op, decode func(any) error) error { return decode(&message{}) })

			for _, b := range [][]byte{first, second} {
				p.receive(b)
				if err := l.receive(b); err != nil {
					l.stream.end(err)
				}
				synctest.Wait()
			}
			p.release(errStopped)
			l.Close()
			<-l.Done()
			if callbacks != 2 {
				t.Errorf("%d callbacks ran for 2 calls", callbacks)
			}
		})
	})
}
