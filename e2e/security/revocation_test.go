package security

import (
	"errors"
	"os"
	"strings"
	"testing"
)

// consumer connects as the user and starts consuming from the queue. It returns once the broker lists the client as a
// consumer.
func (f *fixture) consumer(user, queue string) client {
	c := f.as(user)
	must(f.t, c.consume(queue))
	f.await("the consumer to be listed", func() bool { return f.consumes(user, queue) })
	return c
}

func (f *fixture) consumes(user, queue string) bool {
	return strings.Contains(f.admin("GET", "/api/v1/connections?queue="+queue), `"user":"`+user+`"`)
}

func revocationEndsConsumer(revoke func(*fixture)) func(*testing.T, *fixture) {
	return func(t *testing.T, f *fixture) {
		f.start()
		bob, alice := f.as("bob"), f.consumer("alice", "a-q")
		revoke(f)
		f.reload()
		f.wantError(alice.next(), f.revoked)
		f.wantError(f.tryLogin("alice", password), f.badLogin)
		must(t, bob.send("b-q"))
	}
}

func operatorDisconnectsUser(t *testing.T, f *fixture) {
	f.start()
	bob, alice := f.as("bob"), f.consumer("alice", "a-q")
	f.admin("DELETE", "/api/v1/connections?user=alice")
	if err := alice.next(); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got error %v, want a closed connection", err)
	}
	f.await("the consumer to disappear", func() bool { return !f.consumes("alice", "a-q") })
	f.await("an audit entry", func() bool { return f.logged("audit=changed protocol=admin", "alice") == 1 })
	must(t, bob.send("b-q"))
}
