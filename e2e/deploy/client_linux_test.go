package deploy

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker/e2e/harness"
)

// client is an application that connects to containers from outside, as the user "app".
type client struct {
	ports               map[string]int // by listener name
	password, secretKey string         // empty if the broker needs no login
	tls                 *tls.Config    // nil for plain connections
}

func defaultPorts() map[string]int { return map[string]int{"sqs": 9324, "stomp": 61613, "mqtt": 1883} }

func (a client) address(c *container, listener string) string {
	return fmt.Sprint(c.address, ":", a.ports[listener])
}

func (a client) dial(t *testing.T, address string) net.Conn {
	t.Helper()
	conn, err := net.DialTimeout("tcp", address, harness.StartTimeout)
	noError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	if a.tls != nil {
		return tls.Client(conn, a.tls)
	}
	return conn
}

// sqs returns an SQS client for the container, and the URL of the queue "orders".
func (a client) sqs(c *container) (*sqs.Client, *string) {
	endpoint := "http://" + a.address(c, "sqs")
	if a.tls != nil {
		endpoint = "https://" + a.address(c, "sqs")
	}
	return sqs.New(sqs.Options{
		BaseEndpoint: &endpoint, Region: "us-east-1",
		Credentials: credentials.NewStaticCredentialsProvider("app", cmp.Or(a.secretKey, "any"), ""),
		HTTPClient:  &http.Client{Timeout: harness.StartTimeout, Transport: &http.Transport{TLSClientConfig: a.tls, DisableKeepAlives: true}},
	}), aws.String(endpoint + "/000000000000/orders")
}

// sendOnEachProtocol sends one message per protocol to the queue "orders". Each body is the protocol's name.
func (a client) sendOnEachProtocol(t *testing.T, c *container) {
	t.Helper()
	sdk, queue := a.sqs(c)
	_, err := sdk.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: queue, MessageBody: aws.String("sqs")})
	noError(t, err)

	stomp, err := harness.ConnectSTOMP(a.dial(t, a.address(c, "stomp")), "login", "app", "passcode", a.password)
	noError(t, err)
	stomp.Must(t, "SEND", "stomp", "destination", "/queue/orders")

	_, err = c.exec("broker", "topic", "bind", "devices/#", "orders")
	noError(t, err)
	mqtt, err := harness.ConnectMQTT(a.dial(t, a.address(c, "mqtt")), harness.MQTTSession{ID: "device", User: "app", Password: a.password})
	noError(t, err)
	mqtt.MustPublish(t, harness.Publication{Topic: "devices/1", Body: "mqtt", QoS: 1})
}

// receiveAll receives and deletes the messages from sendOnEachProtocol.
func (a client) receiveAll(t *testing.T, c *container) {
	t.Helper()
	sdk, queue := a.sqs(c)
	missing := []string{"sqs", "stomp", "mqtt"}
	err := harness.Eventually(harness.StartTimeout, func() (bool, error) {
		out, err := sdk.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: queue, WaitTimeSeconds: 1})
		if err != nil || len(out.Messages) == 0 {
			return false, err
		}
		m := out.Messages[0]
		missing = slices.DeleteFunc(missing, func(body string) bool { return body == *m.Body })
		_, err = sdk.DeleteMessage(t.Context(), &sqs.DeleteMessageInput{QueueUrl: queue, ReceiptHandle: m.ReceiptHandle})
		return len(missing) == 0, err
	})
	if err != nil {
		t.Fatalf("did not receive %q: %v", missing, err)
	}
}

// requireLogin checks that every protocol rejects wrong credentials.
func (a client) requireLogin(t *testing.T, c *container) {
	t.Helper()
	a.secretKey = "wrong"
	sdk, _ := a.sqs(c)
	_, sqsErr := sdk.ListQueues(t.Context(), nil)
	_, stompErr := harness.ConnectSTOMP(a.dial(t, a.address(c, "stomp")), "login", "app", "passcode", "wrong")
	_, mqttErr := harness.ConnectMQTT(a.dial(t, a.address(c, "mqtt")), harness.MQTTSession{ID: "intruder"})
	_, adminErr := c.exec("broker", "queue", "ls", "--admin-user", "intruder", "--password-file", "/etc/hosts")
	if sqsErr == nil || stompErr == nil || mqttErr == nil || adminErr == nil {
		t.Errorf("wrong credentials were accepted: SQS %v, STOMP %v, MQTT %v, admin %v", sqsErr, stompErr, mqttErr, adminErr)
	}
}

// requireACL checks that an admin role gives no access to messages, and that a user's first rule needs no confirmation.
func (a client) requireACL(t *testing.T, c *container) {
	t.Helper()
	out, err := c.exec("broker", "user", "add", "ann", "--generate", "--role", "monitor")
	noError(t, err)
	ann, err := harness.ConnectSTOMP(a.dial(t, a.address(c, "stomp")), "login", "ann", "passcode", lastWord(out))
	noError(t, err)
	expectText(t, fmt.Sprint(ann.Do("SUBSCRIBE", "", "id", "1", "destination", "/queue/orders")), "Access refused")
	_, err = c.exec("broker", "user", "add", "worker", "--generate", "--rule", "queue readwrite orders*")
	noError(t, err)
}

// lastWord returns the credential at the end of a command's output.
func lastWord(out string) string {
	out = strings.TrimSpace(out)
	return out[strings.LastIndexAny(out, " \n")+1:]
}

// checkDeployment starts the containers and exchanges messages with them. If they form a cluster, it also kills the
// primary between sending and receiving. The hosts argument is the content of each container's /etc/hosts.
func checkDeployment(t *testing.T, containers []*container, hosts string, app client) {
	t.Helper()
	for _, c := range containers {
		putFile(t, c.rootfs+"/etc/hosts", []byte(hosts), 0o644)
	}
	if first := containers[0]; len(containers) > 1 {
		first.start()
		first.await("broker", "health", "--live")
		if _, err := first.exec(first.ready...); err == nil {
			t.Error("a broker is ready before the cluster has formed")
		}
	}
	for _, c := range containers {
		if c.process == nil {
			c.start()
		}
	}
	for _, c := range containers {
		c.await(c.ready...)
	}
	primary := awaitPrimaryContainer(t, containers)
	app.requireLogin(t, primary)
	app.requireACL(t, primary)
	if len(containers) == 1 {
		app.sendOnEachProtocol(t, primary)
		app.receiveAll(t, primary)
		return
	}

	standbys := slices.DeleteFunc(slices.Clone(containers), func(c *container) bool { return c == primary })
	primary.await("broker", "cluster", "status")
	app.sendOnEachProtocol(t, standbys[0])
	primary.process.Kill()
	promoted := awaitPrimaryContainer(t, standbys)
	t.Logf("failed over from %s to %s", primary.address, promoted.address)
	app.receiveAll(t, promoted)

	primary.start()
	primary.await(primary.ready...)
	primary.await("broker", "cluster", "status")
	app.sendOnEachProtocol(t, primary)
	app.receiveAll(t, primary)
}

func awaitPrimaryContainer(t *testing.T, containers []*container) (primary *container) {
	t.Helper()
	noError(t, harness.Eventually(harness.StartTimeout, func() (bool, error) {
		return slices.ContainsFunc(containers, func(c *container) bool {
			primary = c
			_, err := c.exec("broker", "health", "--primary")
			return err == nil
		}), nil
	}))
	return primary
}
