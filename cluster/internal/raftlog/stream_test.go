package raftlog

import (
	"log/slog"
	"net"
	"strings"
	"testing"
)

func TestUndecodableFramesAreLoggedOnce(t *testing.T) {
	for name, serve := range map[string]func(Options) func(net.Conn){
		"from a replica": func(o Options) func(net.Conn) {
			r := NewReplica(o, Disk{})
			return func(conn net.Conn) { r.ServeReplica("b", conn) }
		},
		"from a client": func(o Options) func(net.Conn) { return NewReplica(o, Disk{}).ServeClient },
		"to a client": func(o Options) func(net.Conn) {
			c := NewClient(o, nil)
			return func(conn net.Conn) { c.serve(2, conn) }
		},
	} {
		for sent, want := range map[string]int{"\x02\x00\x00\x00\x03\x01": 1, "\xff\xff\xff\xff": 1, "\x09\x00\x00\x00cut": 0} {
			var out strings.Builder
			use := serve(Options{Node: "a", Members: []string{"a", "b", "w"}, Logger: slog.New(slog.NewTextHandler(&out, nil))})
			for range 3 {
				near, far := net.Pipe()
				go func() {
					_, _ = far.Write([]byte(sent)) // the log shows whether it has arrived
					_ = far.Close()
				}()
				use(near)
			}
			if got := strings.Count(out.String(), "undecodable frame"); got != want {
				t.Errorf("%s: %q was logged %d times, want %d: %s", name, sent, got, want, &out)
			}
		}
	}
}
