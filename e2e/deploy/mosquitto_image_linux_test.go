package deploy

import (
	"fmt"
	"sync"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"github.com/leasemq/broker/e2e/harness"
)

const (
	officialMosquitto = "eclipse-mosquitto:2.0"
	retainedMessages  = 10_000
)

// mosquittoCompose has only named volumes, because Mosquitto's image changes the owner of mounted files.
const mosquittoCompose = `services:
  mosquitto:
    image: ` + officialMosquitto + `
    ports: ["127.0.0.1:1883:1883"]
    volumes: ["config:/mosquitto/config", "data:/mosquitto/data"]
    healthcheck:
      test: ["CMD-SHELL", "mosquitto_sub -u app -P secret -t '$$SYS/#' -C 1 -W 3"]
      interval: 1s
      start_period: 1m
volumes: {config: {}, data: {}}
`

// mosquittoSetup raises max_queued_messages, which also limits the retained messages that Mosquitto sends to a subscriber.
const mosquittoSetup = `cd /mosquitto/config
mosquitto_passwd -c -b passwords app secret
cat >mosquitto.conf <<END
listener 1883
password_file /mosquitto/config/passwords
persistence true
persistence_location /mosquitto/data/
log_dest file /mosquitto/log/mosquitto.log
max_queued_messages 20000
END`

// TestMosquittoImage runs the Dockerfile's "mosquitto" target on a real engine.
func TestMosquittoImage(t *testing.T) {
	host := guideSetting(t, "LEASEMQ_DOCKER_HOST")
	clone := newClone(t)
	for _, part := range []struct {
		name string
		run  func(*dockerGuide)
	}{
		{"replaces Mosquitto in Compose, and can be switched back", (*dockerGuide).replaceMosquitto},
		{"has the tools of health checks", (*dockerGuide).checkMosquittoTools},
		{"follows Mosquitto's options", (*dockerGuide).checkMosquittoOptions},
		{"runs as the user that Mosquitto would", (*dockerGuide).checkMosquittoUsers},
	} {
		t.Run(part.name, func(t *testing.T) {
			g := newDockerGuide(t, host, clone)
			g.build("Mosquitto replacement image")
			part.run(g)
		})
	}
}

func (g *dockerGuide) replaceMosquitto() {
	const (
		exec     = "docker compose exec -T mosquitto "
		checksum = "docker compose run --rm -T mosquitto sha256sum /mosquitto/data/mosquitto.db"
	)
	g.dir += "/mosquitto"
	putFile(g.t, g.dir+"/compose.yaml", []byte(mosquittoCompose), 0o644)
	g.sh("docker compose run --rm -T mosquitto sh -ec" + shellQuote(mosquittoSetup))
	g.sh("docker compose up --wait")
	client := newRetainedClient(g.t)
	client.publishAll()
	client.expectAll()

	switchTo := func(image string) {
		g.sh(`sed -i "s|image: .*|image: ` + image + `|" compose.yaml && docker compose up --wait`)
		client.expectAll()
		g.expectFailure(exec+"mosquitto_pub -t a -m b", "Connection Refused")
		g.expectFailure(exec+"mosquitto_pub -t a -m b -u app -P wrong", "Connection Refused")
	}
	g.sh("docker compose stop") // Mosquitto saves its file now
	before := g.sh(checksum)
	switchTo("$unique-mosquitto")
	g.sh(exec + "broker status")
	g.expectFailure(exec+"wget -O- http://127.0.0.1:9325/api/v1/queues", "401")

	g.sh(exec + "sh -ec 'mosquitto_passwd -b /mosquitto/config/passwords ann new; pkill -HUP mosquitto'")
	g.await(exec + "mosquitto_pub -u ann -P new -q 1 -r -t later -m kept")
	g.sh("docker compose up --wait --force-recreate")
	client.expectAll()
	expectText(g.t, g.sh(exec+"mosquitto_sub -u ann -P new -t later -C 1 -W 10"), "kept")
	g.sh("docker compose stop")
	expectText(g.t, g.sh(checksum), before)

	switchTo(officialMosquitto)
}

// retainedClient stays connected while the broker is replaced, by reconnecting.
type retainedClient struct {
	t      *testing.T
	client mqtt.Client
}

func newRetainedClient(t *testing.T) retainedClient {
	options := mqtt.NewClientOptions().AddBroker("tcp://127.0.0.1:1883").SetClientID("app").
		SetUsername("app").SetPassword("secret").SetMaxReconnectInterval(time.Second)
	c := retainedClient{t, mqtt.NewClient(options)}
	noError(t, awaitToken(c.client.Connect()))
	t.Cleanup(func() { c.client.Disconnect(0) })
	return c
}

func awaitToken(token mqtt.Token) error {
	if !token.WaitTimeout(harness.MQTTTimeout) {
		return fmt.Errorf("no response within %v", harness.MQTTTimeout)
	}
	return token.Error()
}

// publishAll publishes the retained messages. The body of each repeats its topic.
func (c retainedClient) publishAll() {
	for i := range retainedMessages {
		topic := fmt.Sprint("state/", i)
		noError(c.t, awaitToken(c.client.Publish(topic, 1, true, topic)))
	}
}

// expectAll subscribes to state/#, and fails the test unless every retained message arrives with QoS 1.
func (c retainedClient) expectAll() {
	c.t.Helper()
	var found sync.Map
	record := func(_ mqtt.Client, m mqtt.Message) {
		if m.Retained() && m.Qos() == 1 && string(m.Payload()) == m.Topic() {
			found.Store(m.Topic(), true)
		}
	}
	eventually(c.t, func() error { return awaitToken(c.client.Subscribe("state/#", 1, record)) })
	eventually(c.t, func() error {
		for i := range retainedMessages {
			if _, ok := found.Load(fmt.Sprint("state/", i)); !ok {
				return fmt.Errorf("the retained message on state/%d is missing", i)
			}
		}
		return nil
	})
}

// startMosquitto runs a container in the background, and waits until a client inside it can publish.
func (g *dockerGuide) startMosquitto(args string) {
	g.container = g.sh("docker run --detach " + args)
	g.await("docker exec " + g.container + " mosquitto_pub -q 1 -t a -m b")
}

func (g *dockerGuide) inContainer(script string) string {
	return g.sh("docker exec " + g.container + " sh -ec" + shellQuote(script))
}

func (g *dockerGuide) checkMosquittoTools() {
	g.startMosquitto("$unique-mosquitto mosquitto -c /mosquitto-no-auth.conf")
	g.inContainer(`nc -z localhost 1883
nc -z $(hostname -i) 1883
netstat -ltn | grep :1883
ps | grep '[m]osquitto'
[ "$(pidof mosquitto) $(pgrep -x mosquitto)" = "1 1" ]
[ "$(echo -e 'a\tb')" = "$(ash -c 'printf "a\tb"')" ]
mosquitto_rr -t echo -e echo -m hello -W 10
test -s /etc/ssl/certs/ca-certificates.crt`)
	g.sh("docker kill --signal HUP " + g.container)
	g.await("docker logs " + g.container + " 2>&1 | grep 'configuration reloaded'")
	g.sh("docker stop " + g.container)
	if code := g.inspect("{{.State.ExitCode}}"); code != "0" {
		g.t.Errorf("exit code after a stop is %s", code)
	}
}

func (g *dockerGuide) checkMosquittoOptions() {
	for _, command := range []string{"", "mosquitto -v -p 1883"} {
		g.startMosquitto("$unique-mosquitto " + command)
		g.expectFailure("docker exec "+g.container+" sh -c 'nc -vz $(hostname -i) 1883'", "refused")
	}
	const run = "docker run --rm $unique-mosquitto "
	expectText(g.t, g.sh(run+"mosquitto -h"), "--test-config")
	g.sh(run + "mosquitto --test-config --config-file /mosquitto-no-auth.conf")
	g.expectFailure(run+"sh -c 'echo psk_hint a >/tmp/mosquitto.conf; mosquitto -c /tmp/mosquitto.conf --test-config'", "psk_hint")
	g.expectFailure(run+"mosquitto -c /missing.conf", "/missing.conf")
	g.expectFailure(run+"mosquitto -d", "-d is not supported")
	g.expectFailure(run+"mosquitto -p 1884", "-p is not supported")
}

func (g *dockerGuide) checkMosquittoUsers() {
	// configure leaves a file of root's in the data directory, and bypasses the entry point.
	configure := func(lines ...string) string {
		lines = append(lines, "persistence true", "persistence_location /mosquitto/data/")
		script := "touch /mosquitto/data/old; printf '%s\\r\\n'" + shellQuote(lines...) + " >/a.conf; exec mosquitto -c /a.conf"
		return "--entrypoint sh $unique-mosquitto -ec" + shellQuote(script)
	}
	for _, c := range []struct{ args, want string }{
		{configure(), "1883:1883"},
		{configure("user root"), "0:0"},
		{"-e PUID=1000 -e PGID=100 " + configure("user root"), "1000:100"},
		{"--cap-drop ALL --cap-add CHOWN --cap-add DAC_OVERRIDE --cap-add SETGID --cap-add SETUID " + configure(), "1883:1883"},
		{"--user 1234:5678 --read-only --cap-drop ALL $unique-mosquitto", "1234:5678"},
	} {
		g.startMosquitto(c.args)
		owners := g.inContainer(`broker status >&2
find /dev/shm /mosquitto/data -mindepth 1 -maxdepth 1 -printf '%U:%G\n' | sort -u`)
		if owners != c.want {
			g.t.Errorf("%s: the files belong to %q, want %q", c.args, owners, c.want)
		}
		g.sh("docker stop " + g.container)
	}
}
