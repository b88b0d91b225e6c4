package bridge

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/frontends/bridge"
)

func TestStateTopicOnMosquittoThatRestrictsWills(t *testing.T) {
	conformanceOnly(t)
	for _, limits := range []string{"retain_available false", "max_qos 0", "retain_available false,max_qos 0"} {
		for _, version := range []string{"5", "3.1.1"} {
			t.Run(limits+" "+version, func(t *testing.T) {
				server, err := servers.Mosquitto(t.Context(), t.TempDir(), servers.DebianMosquitto, strings.Split(limits, ",")...)
				keepServer(t, server, err)
				addr := server.Addresses["mqtt"]
				subscribe := func() *harness.MQTTClient {
					c := mqttClient(t, addr)
					c.Subscribe(t, "state", 0)
					return c
				}
				watcher := subscribe()
				local := newSite(t).start(`bridge: {site: eu, remotes: [{name: far, urls: [%q], mqtt_version: %q, state_topic: state,
  links: [{name: in, direction: in, topic: "t/#", qos: 0}]}]}`, remoteURL("mqtt", addr), version)
				local.awaitLinks(bridge.StateIdle)
				for string(watcher.Next(t).Payload) != "1" {
					t.Log("the bridge has repeated its login")
				}
				if limits == "max_qos 0" {
					if got := subscribe().Next(t); string(got.Payload) != "1" || !got.Retain {
						t.Errorf("got %v, want the retained state 1", got)
					}
				}
				local.node.Stop()
				if got := watcher.Next(t); string(got.Payload) != "0" {
					t.Errorf("got %v, want the will", got)
				}
			})
		}
	}
}
