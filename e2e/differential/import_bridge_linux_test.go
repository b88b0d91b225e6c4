package differential

import (
	"fmt"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// TestImportedBridge runs a connection block against Mosquitto. The same block must behave alike on Mosquitto itself.
func TestImportedBridge(t *testing.T) {
	const (
		password = "two words #1"
		hash     = "$7$101$7RjzsiC/pLOw+y/x$Ta6nBs8V6rCUlUVmQFGJwlCBSvUMvDDF8x1y+3ApW2UEEcfxVP5sCnv0Q/DzDnzkbj0pIiSiJ9c1upzVNwzFVw=="
	)
	for _, version := range []string{"mqttv311", "mqttv50"} {
		eachBroker(t, version, func(t *testing.T, start func(*site) *harness.Node) {
			cloud := newSite(t, map[string]string{
				"mosquitto.conf": expand(fmt.Sprint("listener ", secondPort, " 127.0.0.1; password_file p; acl_file a")),
				"p":              lines("b:" + secretHash + "; gateway:" + hash),
				// The first pattern holds only if the bridge uses its remote_clientid.
				"a": lines("pattern gateways/%c/state; pattern site/#; pattern $cloud/#; pattern house/#; user b; topic #"),
			})
			cloud.startMosquitto()
			remote := cloud.connect(client{port: secondPort, user: "b", password: "secret"}, nil)
			for _, filter := range []string{"gateways/#", "site/#", "house/#"} {
				remote.Subscribe(t, filter, 1)
			}

			gateway := newSite(t, map[string]string{"mosquitto.conf": expand(fmt.Sprint(
				"listener PLAIN 127.0.0.1; allow_anonymous true; connection cloud; address 127.0.0.1:", secondPort,
				"; bridge_protocol_version ", version, "; remote_username gateway; remote_password ", password,
				"; remote_clientid g7; notification_topic gateways/g7/state",
				"; topic # out 1 sensors/ site/7/; topic +/set in 1 lights/ $cloud/things/",
				`; topic alarms/# out 1 "" site/; topic "" both 1 door house/front; topic ready in 1 "" $cloud/`,
			))})
			// A retained message crosses once the bridge has subscribed, and this is its last filter.
			remote.MustPublish(t, harness.Publication{Topic: "$cloud/ready", Body: "yes", Retain: true})
			n := start(gateway)
			local := gateway.connect(plain("", ""), nil)
			for _, filter := range []string{"lights/#", "door", "ready"} {
				local.Subscribe(t, filter, 1)
			}
			expect(t, remote, "gateways/g7/state 1")
			expect(t, local, "ready yes")

			local.MustPublish(t, harness.Publication{Topic: "site/private", Body: "not bridged"})
			local.MustPublish(t, harness.Publication{Topic: "sensors/hall/temperature", Body: "21"})
			expect(t, remote, "site/7/hall/temperature 21")
			local.MustPublish(t, harness.Publication{Topic: "alarms/fire", Body: "on"})
			expect(t, remote, "site/alarms/fire on")
			remote.MustPublish(t, harness.Publication{Topic: "$cloud/things/hall/get", Body: "not bridged"})
			remote.MustPublish(t, harness.Publication{Topic: "$cloud/things/hall/set", Body: "off"})
			expect(t, local, "lights/hall/set off")

			// A subscriber on the publisher's broker receives the message once; the bridge must not echo it.
			local.MustPublish(t, harness.Publication{Topic: "door", Body: "open"})
			expect(t, local, "door open")
			expect(t, remote, "house/front open")
			remote.MustPublish(t, harness.Publication{Topic: "house/front", Body: "closed"})
			expect(t, remote, "house/front closed")
			expect(t, local, "door closed")

			n.Kill()
			expect(t, remote, "gateways/g7/state 0")
		})
	}
}

// expect checks the topic and payload of the next message.
func expect(t *testing.T, c *harness.MQTTClient, want string) {
	t.Helper()
	m := c.Next(t)
	if got := m.Topic + " " + string(m.Payload); got != want {
		t.Fatalf("got %q, want %q", got, want)
	}
}
