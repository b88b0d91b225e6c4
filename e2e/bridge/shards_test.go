//go:build unix

package bridge

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"syscall"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func TestOnlyThePrimaryOfShard0RunsLinks(t *testing.T) {
	conformanceOnly(t)
	remote := newSite(t).start(`queues: {out0: {}, out1: {}, jms: {}, long: {}, short: {}}`)
	config := fmt.Sprintf(`
queues: {out0: {shards: [0]}, out1: {shards: [1]}, jms: {shards: [1]}, long: {shards: [1]}, short: {shards: [1]}}
bridge:
  site: eu
  remotes:
    - name: us
      urls: [%q]
      links:
        - {name: out0, direction: out, queue: out0}
        - {name: out1, direction: out, queue: out1}
        - {name: work, direction: in, queue: ">", on_demand: true}
`, remoteURL("amqp", remote.addrs["amqp"]))
	const links, n = 3, 300
	file := configFile(t, "%s", config)
	c := harness.StartShards(t, 2, "--config", file)
	at := func(m *harness.Member) api { return api{t: t, addr: m.Addr("admin")} }

	sent := 0
	forward := func() {
		at(c.Shards[0].Primary()).awaitLinks(bridge.StateIdle, bridge.StateForwarding)
		await(t, "one connection per link", func() error {
			var out struct{ Connections []struct{ Protocol string } }
			if err := remote.call("GET /api/v1/connections", nil, &out); err != nil || len(out.Connections) != links {
				return fmt.Errorf("the remote has the connections %v; error %v", out.Connections, err)
			}
			return nil
		})
		for _, queue := range []string{"out0", "out1"} {
			entry := at(c.Shards[1].Standby())
			entry.stats(queue)
			entry.send(queue, numbered(sent, n))
			entry.awaitMessages(queue, 0)
			remote.awaitMessages(queue, sent+n)
		}
		sent += n
	}
	forward()
	for _, s := range at(c.Shards[0].Primary()).awaitLinks(bridge.StateIdle) {
		if s.Direction == "out" && s.Forwarded != n {
			t.Errorf("the primary of shard 0 has forwarded %d of the %d messages of %s", s.Forwarded, n, s.Queue)
		}
	}

	for _, shard := range c.Shards {
		consumeOnDemand(t, remote, shard.Standby())
	}

	deposed := c.Shards[0].Primary()
	deposed.Pause()
	c.Shards[0].Primary(deposed)
	deposed.Resume()
	c.Shards[0].AwaitHealthy()
	c.AwaitActive(c.Shards...)
	forward()

	// The harness needs anonymous access until here.
	const token = "token-of-the-monitor"
	must(t, os.WriteFile(file, fmt.Appendf(nil, "%sadmin: {tokens: [{name: m, role: monitor, secret: %s}]}", config, token), 0o600))
	for _, m := range c.Brokers() {
		must(t, m.Cmd.Process.Signal(syscall.SIGHUP))
		await(t, m.Name+" to require a token", func() error {
			// A relayed request would be refused as soon as the primary has reloaded, so use one that m serves itself.
			err := at(m).call("GET /api/v1/cluster", nil, nil)
			if refusal, ok := errors.AsType[*harness.StatusError](err); !ok || refusal.Status != http.StatusUnauthorized {
				return fmt.Errorf("an anonymous request returned the error %v", err)
			}
			return api{t: t, addr: m.Addr("admin"), token: token}.call("GET /api/v1/cluster", nil, nil)
		})
	}
	for _, m := range c.Brokers() {
		if got, err := (api{t: t, addr: m.Addr("admin"), token: token}).links(); err != nil || len(got) != links || got[1].Forwarded != n {
			t.Errorf("%s shows the links %+v, error %v", m.Name, got, err)
		}
	}
}

// consumeOnDemand checks that each kind of consumer on the node m gets the remote's messages.
func consumeOnDemand(t *testing.T, remote *site, m *harness.Member) {
	for queue, connect := range map[string]func() consumer{
		"jms":   func() consumer { return jmsConsumer(t, m.Addr("openwire"), "jms", wire.ConsumerInfo{PrefetchSize: 5}) },
		"long":  func() consumer { return sqsConsumer(t, m.Addr("sqs"), "long", 20) },
		"short": func() consumer { return sqsConsumer(t, m.Addr("sqs"), "short", 0) },
	} {
		remote.send(queue, numbered(0, 20))
		consumer := connect()
		consumer.take(t, 20)
		must(t, consumer.close())
		remote.awaitMessages(queue, 0)
	}
}

func TestTopicLinkGetsTheFirstPublishOfAShardedCluster(t *testing.T) {
	conformanceOnly(t)
	remote := newSite(t).start(`{queues: {events: {}}, topics: {bindings: [{filter: events, queue: events}]}}`)
	c := harness.StartShards(t, 2, "--config", configFile(t, `
policies: [{match: ">", apply_to: [auto-created], shards: [0, 1]}]
bridge:
  site: eu
  remotes: [{name: us, urls: [%q], links: [{name: l, direction: out, topic: events}]}]
`, remoteURL("amqp", remote.addrs["amqp"])))
	const n = 10
	api{t: t, addr: c.Shards[1].Primary().Addr("admin")}.publish("events", numbered(0, n))
	remote.awaitMessages("events", n)
	if s := (api{t: t, addr: c.Shards[0].Primary().Addr("admin")}).awaitLinks(bridge.StateIdle)[0]; s.Gaps != 0 {
		t.Errorf("status = %+v", s)
	}
}
