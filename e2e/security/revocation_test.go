package security

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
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

// The test follows "Revoke a device" in the documentation, with no signal and no restart.
func TestRevokeADeviceAfterInit(t *testing.T) {
	f := newFixture(t, drivers()[slices.IndexFunc(drivers(), func(d driver) bool { return d.name == "mqtt" })])
	shell := func(script string) string {
		cmd := exec.Command("sh", "-ec", `broker() { "$`+harness.BrokerVariable+`" "$@"; }; `+script)
		cmd.Dir, cmd.Stderr = f.dir, t.Output()
		out, err := cmd.Output()
		must(t, err)
		return strings.TrimSpace(string(out))
	}
	shell("broker init leasemq")
	args := []string{"--config", filepath.Join(f.dir, "leasemq", "broker.yaml")}
	for _, name := range []string{"admin", "sqs", "stomp", "mqtt", "openwire", "amqp"} {
		args = append(args, "--"+name+"-tls-listen", "127.0.0.1:0")
	}
	f.node = harness.StartNode(t, args...)

	login := ". leasemq/admin.env; export BROKER_ADMIN=" + f.node.Admin + "; "
	f.passwords["lamp"] = shell(login + "broker user add lamp --generate --rule 'topic readwrite a/#' --rule 'queue read a-q'")
	lamp := f.as("lamp")
	must(t, lamp.(topicClient).subscribe("a/#"))
	shell(login + "broker user rm lamp")
	f.wantError(lamp.next(), f.revoked)
	f.wantError(f.tryLogin("lamp", f.passwords["lamp"]), f.badLogin)
}

func TestChangedACLAppliesWithoutASignal(t *testing.T) {
	f := newFixture(t, drivers()[slices.IndexFunc(drivers(), func(d driver) bool { return d.name == "stomp" })])
	f.start()
	alice := f.consumer("alice", "a-q")
	f.write("acl", bobRules)
	f.wantError(alice.next(), f.denied)
}
