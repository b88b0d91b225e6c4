package durability

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// abandonSession leaves a persistent session with one subscription behind.
func abandonSession(t *testing.T, n *harness.Node, id, filter string) {
	c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: id, Expiry: 3600})
	c.Subscribe(t, filter, 1)
	c.Conn.Close()
}

// Each destination gets more than the store in memory can hold.
func TestImportedLimitsKeepAForgottenDestinationFromStoppingOthers(t *testing.T) {
	const cameras = 12
	var topicLines string
	for i := range cameras {
		topicLines += fmt.Sprintf("\ntopic tele/%d out 1", i)
	}
	for name, c := range map[string]struct{ directives, filter string }{
		"session":                 {filter: "tele/#"},
		"no limit":                {filter: "tele/#", directives: "max_queued_messages 0"},
		"group":                   {filter: "$share/g/tele/#"},
		"offline bridge":          {filter: "other", directives: "connection far\naddress 127.0.0.1:1\ntopic tele/# out 1"},
		"bridge with many topics": {filter: "other", directives: "connection far\naddress 127.0.0.1:1" + topicLines},
	} {
		t.Run(name, func(t *testing.T) {
			s := newMosquittoSetup(t)
			s.write("mosquitto.conf", []byte("listener 1883\nallow_anonymous true\n"+c.directives))
			n := s.start("--memory-limit", "1GiB")
			abandonSession(t, n, "forgotten", c.filter)
			publisher := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher"})
			bystander := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "bystander"})
			body := make([]byte, 64<<10)
			random := rand.NewChaCha8([32]byte{})
			for i := range 5000 {
				_, _ = random.Read(body) // never fails
				publisher.MustPublish(t, harness.Publication{Topic: fmt.Sprint("tele/", i%cameras), Body: string(body)})
				bystander.MustPublish(t, harness.Publication{Topic: "state", Body: "on", Retain: true})
			}
		})
	}
}

func TestFullStoreInMemoryBlamesNoDisk(t *testing.T) {
	n := harness.StartNode(t, harness.WithAllProtocols("--memory", "--memory-limit", "256MiB")...)
	c := harness.DialSTOMP(t, n.STOMP)
	body := harness.RandomText(harness.NewRand(t), 500_000)
	var err error
	for i := 0; i < 1000 && err == nil; i++ {
		err = c.Do("SEND", body, "destination", "/queue/q")
	}
	if err == nil || !strings.Contains(err.Error(), "memory limit") {
		t.Errorf("got %v, want an error that names the memory limit", err)
	}
	if log := n.Log.String(); strings.Contains(log, "disk is") {
		t.Errorf("the log blames the disk:\n%s", log)
	}
}

// newAutosaveSetup returns a setup whose file states Mosquitto's default autosave_interval.
func newAutosaveSetup(t *testing.T) mosquittoSetup {
	s := newMosquittoSetup(t)
	s.write("mosquitto.conf",
		[]byte("listener 1883\nallow_anonymous true\npersistence true\nautosave_interval 1800\npersistence_location "+s.dir))
	return s
}

func TestImportedPersistenceLosesNothingInAKill(t *testing.T) {
	const messages = 100
	for name, s := range map[string]mosquittoSetup{"default": newMosquittoSetup(t), "autosave": newAutosaveSetup(t)} {
		t.Run(name, func(t *testing.T) {
			n := s.start()
			abandonSession(t, n, "device", "cmd")
			c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher"})
			for i := range messages {
				c.MustPublish(t, harness.Publication{Topic: "cmd", Body: fmt.Sprint(i)})
			}
			n.Kill()

			device := harness.DialMQTT(t, s.start().MQTT, harness.MQTTSession{ID: "device"})
			for i := range messages {
				if got := string(device.Next(t).Payload); got != fmt.Sprint(i) {
					t.Fatalf("got message %s, want %d", got, i)
				}
			}
		})
	}
}

func TestImportedAutosaveLosesNothingInAnOrderlyStop(t *testing.T) {
	s := newAutosaveSetup(t)
	n := s.start()
	abandonSession(t, n, "device", "cmd")
	c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher"})
	c.MustPublish(t, harness.Publication{Topic: "cmd", Body: "on", Retain: true})
	n.Stop()

	n = s.start()
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "device"}).Next(t)
	if got := allRetained(t, n); got["cmd"] == nil {
		t.Errorf("got the retained messages %v, want cmd", got)
	}
}
