package security

import (
	"strings"
	"testing"
)

func (f *fixture) awaitMetric(sample string) {
	f.t.Helper()
	f.await(sample, func() bool { return strings.Contains(f.admin("GET", "/metrics"), sample+"\n") })
}

func aclReloadEndsWaitingConsumer(t *testing.T, f *fixture) {
	f.start()
	producer, c := f.as("alice"), f.consumer("alice", "a-q")
	f.acl = bobRules
	f.reload()
	f.wantError(c.next(), f.denied)
	f.wantError(producer.send("a-q"), f.denied)
	if f.logged("ERROR") > 0 {
		t.Errorf("the broker logged an error after the permissions were revoked:\n%s", f.node.Log)
	}
}

func aclFiltersOpenSubscription(t *testing.T, f *fixture) {
	f.acl += "user alice\ntopic read b/#\n"
	f.start()
	subscriber, publisher := f.as("alice").(topicClient), f.as("bob").(topicClient)
	must(t, subscriber.subscribe("#"))
	must(t, publisher.publish("b/x", messageBody, false))
	must(t, subscriber.next())
	f.acl += "topic deny b/x\n"
	f.reload()
	must(t, publisher.publish("b/x", messageBody, false))
	f.awaitMetric(`broker_copies_refused_total{reason="denied"} 1`)
}

func TestRemovedUserStopsCollecting(t *testing.T) {
	f := newFixture(t, driver{name: "stomp", login: loginSTOMP})
	f.acl += "user alice\ntopic read b/#\n"
	f.start()
	must(t, f.as("alice").(stompClient).Do("SUBSCRIBE", "", "id", "1", "destination", "/topic/b.x", "durable", "true"))
	publisher := f.as("bob").(topicClient)

	f.passwords["alice"] += "-changed" // a password change must not end alice's durable subscription
	f.reload()
	must(t, publisher.publish("b/x", messageBody, false))
	f.awaitMetric(`broker_copies_refused_total{reason="denied"} 0`)

	delete(f.passwords, "alice")
	f.reload()
	must(t, publisher.publish("b/x", messageBody, false))
	f.awaitMetric(`broker_copies_refused_total{reason="denied"} 1`)
}
