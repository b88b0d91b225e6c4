package node_test

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/leasemq/broker"
)

func TestReloadClosesAListenerToAnonymousClients(t *testing.T) {
	file := filepath.Join(t.TempDir(), "users")
	writeUsers(t, file, "ann", "p")
	const connect = "CONNECT\naccept-version:1.2\n\n\x00"
	for _, closed := range []string{"{stomp: {allow_anonymous: false}}", "{}"} {
		n := run(t, broker.Set("users_file", file), broker.Set("listeners", "{stomp: {allow_anonymous: true}}"))
		anonymous := dialWire(t, n.Addr("stomp")).exchange(connect, "CONNECTED")
		ann := stompAs(t, n, "ann", "")

		if got := reloadWith(t, n, "listeners", closed); len(got.NeedRestart) > 0 || !slices.Contains(got.Changed, "listeners") {
			t.Errorf("%s: the reload returned %+v, want a change without a restart", closed, got)
		}
		anonymous.awaitClose()
		dialWire(t, n.Addr("stomp")).exchange(connect, "ERROR")
		ann.exchange("SEND\ndestination:/queue/q\nreceipt:r\n\nx\x00", "RECEIPT")

		reloadWith(t, n)
		dialWire(t, n.Addr("stomp")).exchange(connect, "CONNECTED")
	}
}

func TestReloadRequiresALoginOnABrokerWithoutUsers(t *testing.T) {
	n := run(t, broker.Set("listeners", "{stomp: {identity: name}}"))
	unchecked := stompAs(t, n, "ann", "")
	got := reloadWith(t, n, "listeners", "{stomp: {identity: name, allow_anonymous: false}, mqtt: {allow_anonymous: false}}")
	if len(got.NeedRestart) > 0 {
		t.Errorf("the reload needs a restart for %q", got.NeedRestart)
	}
	unchecked.awaitClose()
	if login(t, n.Addr("stomp"), "ann", "p") == "" {
		t.Error("a client is admitted by its name alone")
	}
}
