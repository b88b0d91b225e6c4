package security

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

// A driver holds the protocol-specific parts of the security tests, so that the same tests can run against every
// frontend.
type driver struct {
	name string // name of the plugin and its plain listener; the TLS listener has the suffix "_tls"
	// login authenticates on a connection that is already open. If user is empty, it sends no credentials.
	login func(t *testing.T, conn net.Conn, user, password string) (client, error)
	has   feature
	// Each protocol words its errors differently. Each field below holds a substring of the error that this protocol
	// returns for one kind of refusal.
	badLogin, denied, revoked, overQuota, throttled string
}

// A client is one connection to the broker, in any protocol. Its methods wait for the broker's response. When the
// broker refuses a request, it may also close the connection.
type client interface {
	// send sends a message to a queue, such as a-q. If the protocol cannot send to queues, it publishes to the
	// corresponding topic, such as a/q.
	send(queue string) error
	consume(queue string) error
	// next waits for the next message. Call the consume method first.
	next() error
}

// A feature is a bit mask of capabilities that only some protocols support.
type feature uint

const (
	topics           feature = 1 << iota // clients implement topicClient
	queueCreation                        // clients implement queueCreator
	retainedMessages                     // topicClient.publish can retain a message
)

type queueCreator interface{ create(queue string) error }

// A topicClient is a client of a protocol that has topics. Topic levels are separated by slashes.
type topicClient interface {
	client
	subscribe(topic string) error
	publish(topic, body string, retain bool) error
}

func drivers() []driver {
	return []driver{
		{
			name: "sqs", login: loginSQS, has: queueCreation,
			badLogin: "status 403", denied: "AccessDenied", revoked: "status 403", overQuota: "OverLimit", throttled: "RequestThrottled",
		},
		{
			name: "stomp", login: loginSTOMP, has: topics | queueCreation | retainedMessages,
			badLogin: "Access refused", denied: "Access refused", revoked: "Access refused", overQuota: "Quota exceeded", throttled: "Quota exceeded",
		},
		{
			name: "mqtt", login: loginMQTT, has: topics | retainedMessages,
			badLogin: "0x86", denied: "0x87", revoked: "0x87", overQuota: "0x97", throttled: "0x97",
		},
		{
			name: "openwire", login: loginOpenWire, has: topics | queueCreation,
			badLogin: "SecurityException", denied: "SecurityException", revoked: "SecurityException",
			overQuota: "ResourceAllocationException", throttled: "ResourceAllocationException",
		},
		amqpDriver(),
	}
}

type sqsClient struct {
	t    *testing.T
	conn *harness.HTTPConn
	key  aws.Credentials
}

func loginSQS(t *testing.T, conn net.Conn, user, password string) (client, error) {
	c := sqsClient{t, harness.NewHTTPConn(conn, timeout), aws.Credentials{AccessKeyID: user, SecretAccessKey: password}}
	return c, c.call("ListQueues", "{}")
}

func (c sqsClient) write(action, body string) error {
	req, err := http.NewRequest(http.MethodPost, "http://localhost/", strings.NewReader(body))
	must(c.t, err)
	req.Header.Set("Content-Type", "application/x-amz-json-1.0")
	req.Header.Set("X-Amz-Target", "AmazonSQS."+action)
	if c.key.AccessKeyID != "" {
		hash := fmt.Sprintf("%x", sha256.Sum256([]byte(body)))
		must(c.t, v4.NewSigner().SignHTTP(c.t.Context(), c.key, req, hash, "sqs", "us-east-1", time.Now()))
	}
	var encoded bytes.Buffer
	must(c.t, req.Write(&encoded))
	return c.conn.Write(encoded.Bytes())
}

func (c sqsClient) next() error {
	r, err := c.conn.Read()
	if err == nil && r.Status != http.StatusOK {
		return &harness.StatusError{Status: r.Status, Body: string(r.Body)}
	}
	return err
}

func (c sqsClient) call(action, body string) error {
	if err := c.write(action, body); err != nil {
		return err
	}
	return c.next()
}

// onQueue builds the JSON body of an SQS request. The body has the queue's URL and the given fields, each written as
// "Name":value.
func onQueue(queue string, members ...string) string {
	return "{" + strings.Join(append(members, `"QueueUrl":"http://localhost/000000000000/`+queue+`"`), ",") + "}"
}

func (c sqsClient) create(queue string) error {
	return c.call("CreateQueue", `{"QueueName":"`+queue+`"}`)
}

func (c sqsClient) send(queue string) error {
	return c.call("SendMessage", onQueue(queue, `"MessageBody":"`+messageBody+`"`))
}

// consume starts a long poll on the queue. It first makes a short poll, so that an access error is returned at once.
func (c sqsClient) consume(queue string) error {
	if err := c.call("ReceiveMessage", onQueue(queue, `"VisibilityTimeout":0`)); err != nil {
		return err
	}
	return c.write("ReceiveMessage", onQueue(queue, `"WaitTimeSeconds":20`))
}

type stompClient struct{ *harness.STOMPClient }

func loginSTOMP(_ *testing.T, conn net.Conn, user, password string) (client, error) {
	c, err := harness.ConnectSTOMP(conn, "login", user, "passcode", password)
	return stompClient{c}, err
}

func stompTopic(topic string) string { return "/topic/" + strings.ReplaceAll(topic, "/", ".") }

func (c stompClient) create(queue string) error { return c.send(queue) }

func (c stompClient) send(queue string) error {
	return c.Do("SEND", messageBody, "destination", "/queue/"+queue)
}

func (c stompClient) consume(queue string) error {
	return c.Do("SUBSCRIBE", "", "id", queue, "destination", "/queue/"+queue)
}

func (c stompClient) subscribe(topic string) error {
	return c.Do("SUBSCRIBE", "", "id", topic, "destination", stompTopic(topic))
}

func (c stompClient) publish(topic, body string, retain bool) error {
	return c.Do("SEND", body, "destination", stompTopic(topic), "retain", strconv.FormatBool(retain))
}

func (c stompClient) next() error {
	_, err := c.Read()
	return err
}

type mqttClient struct{ *harness.MQTTClient }

func loginMQTT(_ *testing.T, conn net.Conn, user, password string) (client, error) {
	c, err := harness.ConnectMQTT(conn, harness.MQTTSession{ID: rand.Text(), User: user, Password: password})
	return mqttClient{c}, err
}

// request sends a packet and converts a negative acknowledgement to an error.
func (c mqttClient) request(p *packets.ControlPacket, response byte) error {
	if err := c.Write(p); err != nil {
		return err
	}
	p, err := c.Await(response)
	if err != nil {
		return err
	}
	var code byte
	switch ack := p.Content.(type) {
	case *packets.Puback:
		code = ack.ReasonCode
	case *packets.Suback:
		code = ack.Reasons[0]
	}
	if code >= 0x80 {
		return fmt.Errorf("reason code 0x%02x", code)
	}
	return nil
}

func (c mqttClient) send(queue string) error {
	return c.publish(strings.ReplaceAll(queue, "-", "/"), messageBody, false)
}
func (c mqttClient) consume(queue string) error { return c.subscribe("$queue/" + queue) }

func (c mqttClient) subscribe(topic string) error {
	p := packets.NewControlPacket(packets.SUBSCRIBE)
	s := p.Content.(*packets.Subscribe)
	s.PacketID, s.Subscriptions = c.NextPacketID(), []packets.SubOptions{{Topic: topic, QoS: 1}}
	return c.request(p, packets.SUBACK)
}

func (c mqttClient) publish(topic, body string, retain bool) error {
	m := harness.Publication{Topic: topic, Body: body, QoS: 1, ID: c.NextPacketID(), Retain: retain}
	return c.request(m.Packet(), packets.PUBACK)
}

func (c mqttClient) next() error {
	_, err := c.Read()
	return err
}
