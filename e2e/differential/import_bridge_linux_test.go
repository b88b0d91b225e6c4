package differential

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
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

// startCloud starts a remote Mosquitto, and returns it with a subscriber to the bridge's state and to cmd/#.
func startCloud(t *testing.T) (*harness.Node, *harness.MQTTClient) {
	cloud := newSite(t, map[string]string{
		"mosquitto.conf": expand(fmt.Sprint("listener ", secondPort, " 127.0.0.1; allow_anonymous true")),
	})
	n := cloud.startMosquitto()
	c := harness.DialMQTT(t, fmt.Sprint("127.0.0.1:", secondPort), harness.MQTTSession{ID: "watcher", NoKeepAlive: true})
	c.Subscribe(t, "state", 1)
	c.Subscribe(t, "cmd/#", 1)
	return n, c
}

// newGateway returns a site whose bridge sends cmd/# to the cloud.
func newGateway(t *testing.T, directives string) *site {
	return newSite(t, map[string]string{"mosquitto.conf": expand(fmt.Sprint(
		"listener PLAIN 127.0.0.1; allow_anonymous true; connection cloud; address 127.0.0.1:", secondPort,
		"; notification_topic state; topic cmd/# out 1; ", directives,
	))})
}

func TestImportedBridgeAfterAnOutage(t *testing.T) {
	for directives, keeps := range map[string]bool{
		"cleansession false":                          true,
		"cleansession true":                           false,
		"cleansession true; local_cleansession false": true,
		"local_cleansession true":                     false,
	} {
		eachBroker(t, directives, func(t *testing.T, start func(*site) *harness.Node) {
			cloud, remote := startCloud(t)
			gateway := newGateway(t, "restart_timeout 1; "+directives)
			n := start(gateway)
			expect(t, remote, "state 1")
			local := gateway.connect(plain("", ""), nil)
			local.Subscribe(t, "state", 1)
			awaitState := func(want string) {
				for string(local.Next(t).Payload) != want {
				}
			}
			awaitState("1")
			cloud.Kill()
			awaitState("0")
			local.MustPublish(t, harness.Publication{Topic: "cmd/door", Body: "during"})

			gateway.must(n.Cmd.Process.Signal(syscall.SIGSTOP)) // the subscriber must be there before the bridge
			_, remote = startCloud(t)
			gateway.must(n.Cmd.Process.Signal(syscall.SIGCONT))
			awaitState("1")
			local.MustPublish(t, harness.Publication{Topic: "cmd/door", Body: "after"})
			var got []string
			for !slices.Contains(got, "after") {
				if m := remote.Next(t); m.Topic == "cmd/door" {
					got = append(got, string(m.Payload))
				}
			}
			if slices.Contains(got, "during") != keeps {
				t.Errorf("got %q", got)
			}
		})
	}
}

func TestImportedBridgeWaitsForAPausedRemote(t *testing.T) {
	tier.Slow(t)
	eachBroker(t, "keepalive_interval", func(t *testing.T, start func(*site) *harness.Node) {
		cloud, remote := startCloud(t)
		gateway := newGateway(t, "keepalive_interval 600")
		start(gateway)
		expect(t, remote, "state 1")
		gateway.must(cloud.Cmd.Process.Signal(syscall.SIGSTOP))
		gateway.connect(plain("", ""), nil).MustPublish(t, harness.Publication{Topic: "cmd/door", Body: "open"})
		time.Sleep(65 * time.Second) // longer than a bridge's default timeouts for pings and for confirmations
		gateway.must(cloud.Cmd.Process.Signal(syscall.SIGCONT))
		expect(t, remote, "cmd/door open")
		if more, _ := remote.Ready(2 * time.Second); more {
			t.Errorf("got %v, so the bridge has logged in again", remote.Next(t))
		}
	})
}

// expect checks the topic and payload of the next message.
func expect(t *testing.T, c *harness.MQTTClient, want string) {
	t.Helper()
	m := c.Next(t)
	if got := m.Topic + " " + string(m.Payload); got != want {
		t.Fatalf("got %q, want %q", got, want)
	}
}
