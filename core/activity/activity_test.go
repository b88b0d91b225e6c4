package activity

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
)

func TestSlowReaderMissesEventsAndLearnsHowMany(t *testing.T) {
	h := NewHub(slog.New(slog.DiscardHandler))
	ann, bob := h.NewSource("mqtt", &net.TCPAddr{}), h.NewSource("mqtt", &net.TCPAddr{})
	ann.LoggedIn(1, "ann", "lamp", "")
	bob.LoggedIn(2, "bob", "lamp", "")
	trace := h.Trace(Filter{User: "ann", ClientID: "lamp"})
	for range maxBuffered + 5 {
		ann.Report(Event{Kind: Publish})
		bob.Report(Event{Kind: Publish})
	}
	if events, missed := trace.Take(); len(events) != maxBuffered || missed != 5 {
		t.Errorf("got %d events and missed %d, want %d and 5", len(events), missed, maxBuffered)
	}
	trace.Close()
	if ann.Traced() {
		t.Error("the client is traced after Close")
	}
	if n := testing.AllocsPerRun(10, func() { ann.Report(Event{Kind: Commit}) }); n != 0 {
		t.Errorf("an event without a trace makes %v allocations", n)
	}
}

func TestUnverifiedNamesAndPluginReasonsAreHidden(t *testing.T) {
	var log bytes.Buffer
	h := NewHub(slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug})))
	trace, s := h.Trace(Filter{ClientID: "lamp"}), h.NewSource("mqtt", &net.TCPAddr{})
	s.Claim("secret", "lamp")
	s.Refuse(errors.New("send: message rejected: 'secret' is not a number"))
	if events, _ := trace.Take(); len(events) != 1 || events[0].User != "" || events[0].Reason != "send: message rejected by a plugin" {
		t.Errorf("got %+v", events)
	}
	if got := log.String(); !strings.Contains(got, "request refused") || strings.Contains(got, "secret") {
		t.Errorf("logged %q", got)
	}
}
