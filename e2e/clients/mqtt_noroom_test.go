package clients

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// device is a program that publishes each line of its input to up/NAME.
type device struct {
	name    string
	command []string
	// connected is what the program prints for each connection.
	connected string
	// receives is set if it prints the messages on down/NAME.
	receives bool

	input  io.Writer
	output harness.LogBuffer
}

func (d *device) start(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), d.command[0], d.command[1:]...)
	cmd.Stdout = &d.output
	cmd.Stderr = &d.output
	var err error
	if d.input, err = cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // the context has killed it
}

func (d *device) await(t *testing.T, text string) {
	t.Helper()
	if harness.Eventually(time.Minute, func() (bool, error) { return strings.Contains(d.output.String(), text), nil }) != nil {
		t.Fatalf("%s has not printed %q:\n%s", d.name, text, &d.output)
	}
}

// collector is the persistent session that takes the device's readings.
func (d *device) collector() harness.MQTTSession {
	return harness.MQTTSession{ID: "collector-" + d.name, Expiry: 86400}
}

// mqtt3Devices returns devices that use Paho, MQTT.js and mosquitto_pub.
func mqtt3Devices(t *testing.T, n *harness.Node) []*device {
	python := harness.Program(t, "LEASEMQ_PYTHON_MQTT", "/usr/bin/python3")
	harness.NeedModule(t, python, "paho.mqtt.client")
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "mqtt")
	pub := harness.Program(t, "LEASEMQ_MOSQUITTO_PUB", "mosquitto_pub")
	_, port, _ := net.SplitHostPort(n.MQTT)

	paho := func(name, version, qos string) *device {
		command := []string{python, filepath.Join("testdata", "python", "mqtt_device.py"), port, name, version, qos}
		return &device{name: name, command: command, connected: "connected", receives: true}
	}
	mqttJS := func(name, url, qos string) *device {
		command := []string{node, filepath.Join("testdata", "js", "mqtt_device.mjs"), url, name, qos}
		return &device{name: name, command: command, connected: "connected", receives: true}
	}
	mosquittoPub := func(name, version, qos string) *device {
		command := []string{"stdbuf", "-oL", pub, "-h", "127.0.0.1", "-p", port, "-V", version, "-q", qos, "-k", "5", "-t", "up/" + name, "-l", "-d"}
		return &device{name: name, command: command, connected: "received CONNACK"}
	}
	return []*device{
		paho("paho-1", "3.1.1", "1"), paho("paho-2", "3.1", "2"),
		mqttJS("mqttjs-1", "mqtt://"+n.MQTT, "1"), mqttJS("mqttjs-2", "ws://"+n.MQTTWS+"/mqtt", "2"),
		mosquittoPub("mosquitto-1", "mqttv311", "1"), mosquittoPub("mosquitto-2", "mqttv31", "2"),
	}
}

// Full offline sessions refuse the readings of MQTT 3 devices. The devices must stay connected and get their commands,
// and their readings must then arrive once and in order. LEASEMQ_REFUSAL_TIME sets how long the refusal lasts.
func TestMQTT3DevicesWaitForRoom(t *testing.T) {
	tier.Integration(t)
	tier.AcrossShards(t)
	t.Parallel()
	const rounds = 50 // more than the 20 publishes that Paho and Mosquitto keep in flight
	const sessionLimit = 5
	refusal, err := time.ParseDuration(cmp.Or(os.Getenv("LEASEMQ_REFUSAL_TIME"), "2s"))
	if err != nil {
		t.Fatal(err)
	}
	n := startBroker(t)
	harness.CLI(t, n, "policy", "set", "collectors", "--match", "mqtt/#", "--apply-to", "durable",
		"--max-messages", fmt.Sprint(sessionLimit), "--overflow", "reject", "--yes")
	operator := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "operator", NoKeepAlive: true})
	devices := mqtt3Devices(t, n)
	for _, d := range devices {
		collector := harness.DialMQTT(t, n.MQTT, d.collector())
		collector.Subscribe(t, "up/"+d.name, 1)
		_ = collector.Conn.Close()
		for range sessionLimit {
			operator.MustPublish(t, harness.Publication{Topic: "up/" + d.name, Body: "old"})
		}
		if operator.Publish(harness.Publication{Topic: "up/" + d.name}) == nil {
			t.Fatalf("the session for %s is not full", d.name)
		}
		d.start(t)
	}
	for _, d := range devices {
		d.await(t, d.connected)
	}

	commands := ""
	for i := range rounds {
		commands += fmt.Sprintf("command %d\n", i)
		for _, d := range devices {
			if _, err := fmt.Fprintf(d.input, "reading %d\n", i); err != nil {
				t.Fatalf("%s has ended: %v\n%s", d.name, err, &d.output)
			}
			operator.MustPublish(t, harness.Publication{Topic: "down/" + d.name, Body: fmt.Sprint("command ", i)})
		}
		time.Sleep(refusal / rounds)
	}
	for _, d := range devices {
		if d.receives {
			d.await(t, commands)
		}
	}

	for _, d := range devices {
		collector := harness.DialMQTT(t, n.MQTT, d.collector())
		for i := -sessionLimit; i < rounds; i++ {
			want := "old"
			if i >= 0 {
				want = fmt.Sprint("reading ", i)
			}
			if got := string(collector.Next(t).Payload); got != want {
				t.Fatalf("%s: got %q, want %q", d.name, got, want)
			}
		}
		if connections := strings.Count(d.output.String(), d.connected); connections != 1 {
			t.Errorf("%s has connected %d times, want once", d.name, connections)
		}
	}
}
