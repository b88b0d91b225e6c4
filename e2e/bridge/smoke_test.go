package bridge

import (
	"testing"

	"github.com/leasemq/broker/frontends/bridge"
)

func TestMessagesCrossEachDriver(t *testing.T) {
	remote := newSite(t).start(`{queues: {amqp: {}, sqs: {}, mqtt: {}}, topics: {bindings: [{filter: mqtt, queue: mqtt}]}}`)
	local := newSite(t).start(`
queues: {amqp: {}, sqs: {}}
bridge:
  site: eu
  remotes:
    - {name: amqp, urls: [%q], links: [{name: l, direction: out, queue: amqp}]}
    - {name: sqs, urls: [%q], user: key, password: secret, links: [{name: l, direction: in, queue: sqs}]}
    - {name: mqtt, urls: [%q], links: [{name: l, direction: out, topic: mqtt}]}
`, remoteURL("amqp", remote.addrs["amqp"]), remoteURL("sqs", remote.addrs["sqs"]), remoteURL("mqtt", remote.addrs["mqtt"]))

	const n = 3
	local.publish("mqtt", numbered(0, n)) // the link need not be connected yet
	local.awaitLinks(bridge.StateIdle, bridge.StateForwarding)
	local.send("amqp", numbered(0, n))
	remote.send("sqs", numbered(0, n))
	remote.awaitMessages("amqp", n)
	local.awaitMessages("sqs", n)
	remote.awaitMessages("mqtt", n)
	local.awaitMessages("amqp", 0)
	remote.awaitMessages("sqs", 0)
	local.awaitMessages("bridge.mqtt.l", 0)

	if code := local.node.Stop(); code != 0 {
		t.Errorf("the broker exited with code %d", code)
	}
}
