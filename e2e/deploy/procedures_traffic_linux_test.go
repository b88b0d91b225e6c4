package deploy

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"maps"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

// trafficInterval is the time between a producer's messages, and between a client's attempts to connect.
const trafficInterval = 100 * time.Millisecond

type accessKey struct{ id, secret string }

// listener holds the default ports of a protocol.
type listener struct{ plain, tls int }

var (
	sqsListener   = listener{9324, 9334}
	adminListener = listener{9325, 9335}
	stompListener = listener{61613, 61614}
	mqttListener  = listener{1883, 8883}
)

// endpoint reaches the listeners of one broker. Its connections close when their context ends.
type endpoint struct {
	host       string
	adminHost  string      // set if the admin API has another address
	tls        *tls.Config // nil for plain TCP
	portOffset int         // added to the default ports
}

func (e endpoint) address(l listener) string {
	port := l.tls
	if e.tls == nil {
		port = l.plain
	}
	host := e.host
	if l == adminListener {
		host = cmp.Or(e.adminHost, host)
	}
	return net.JoinHostPort(host, strconv.Itoa(port+e.portOffset))
}

func (e endpoint) url(l listener) string {
	if e.tls == nil {
		return "http://" + e.address(l)
	}
	return "https://" + e.address(l)
}

func (e endpoint) dial(ctx context.Context, l listener) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: 10 * time.Second}
	dial := dialer.DialContext
	if e.tls != nil {
		dial = (&tls.Dialer{NetDialer: dialer, Config: e.tls}).DialContext
	}
	conn, err := dial(ctx, "tcp", e.address(l))
	if err == nil {
		context.AfterFunc(ctx, func() { _ = conn.Close() })
	}
	return conn, err
}

func (e endpoint) stomp(ctx context.Context, user, password string) (*harness.STOMPClient, error) {
	conn, err := e.dial(ctx, stompListener)
	if err != nil {
		return nil, err
	}
	return harness.ConnectSTOMP(conn, "login", user, "passcode", password)
}

// mqtt opens or resumes a persistent session of the user "app".
func (e endpoint) mqtt(ctx context.Context, id, password string) (*harness.MQTTClient, error) {
	conn, err := e.dial(ctx, mqttListener)
	if err != nil {
		return nil, err
	}
	return harness.ConnectMQTT(conn, harness.MQTTSession{ID: id, Expiry: 86400, User: "app", Password: password})
}

func (e endpoint) http() *http.Client {
	return &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{TLSClientConfig: e.tls, DisableKeepAlives: true}}
}

func (e endpoint) aws(key accessKey) aws.Config {
	return aws.Config{
		BaseEndpoint: aws.String(e.url(sqsListener)), Region: "us-east-1", HTTPClient: e.http(), RetryMaxAttempts: 1,
		Credentials: credentials.NewStaticCredentialsProvider(key.id, key.secret, ""),
	}
}

func (e endpoint) queueURL(name string) *string {
	return aws.String(e.url(sqsListener) + "/000000000000/" + name)
}

// traffic is the application "app". It records which messages were acknowledged, and which arrived on these routes:
//
//   - billing: a queue with an SNS subscription
//   - undeliverable: the dead-letter queue of an SNS subscription whose queue is missing
//   - failed: the dead-letter queue of a subscribed queue whose consumer always fails
//   - stream: a queue with a STOMP producer and a STOMP consumer
//   - lamp: an offline MQTT session
//
// Except on "stream", messages stay in the broker until verify collects them.
type traffic struct {
	password atomic.Pointer[string]
	key      atomic.Pointer[accessKey]
	brokers  []endpoint // changes only while the clients are stopped
	stop     func()

	mu           sync.Mutex
	acknowledged map[string][]string // bodies by route
	received     map[[2]string]bool  // by route and body
	lastErrors   map[string]error    // by client
}

// provision creates the routes with the application's own credentials, so that they depend on its user.
func (a *traffic) provision(t *testing.T) {
	a.acknowledged = map[string][]string{}
	a.received = map[[2]string]bool{}
	a.lastErrors = map[string]error{}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	e := a.brokers[0]
	queues := sqs.NewFromConfig(e.aws(*a.key.Load()))
	for _, name := range []string{"billing", "undeliverable", "missing", "failed", "stream", "orders"} {
		_, err := queues.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: &name})
		noError(t, err)
	}
	_, err := queues.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: aws.String("jobs"), Attributes: map[string]string{
		"VisibilityTimeout": "1",
		"RedrivePolicy":     `{"maxReceiveCount": 1, "deadLetterTargetArn": "` + harness.QueueARN + `failed"}`,
	}})
	noError(t, err)

	topics := sns.NewFromConfig(e.aws(*a.key.Load()))
	topic, err := topics.CreateTopic(ctx, &sns.CreateTopicInput{Name: aws.String("events")})
	noError(t, err)
	for _, name := range []string{"billing", "missing", "jobs"} {
		_, err = topics.Subscribe(ctx, &sns.SubscribeInput{
			TopicArn: topic.TopicArn, Protocol: aws.String("sqs"), Endpoint: aws.String(harness.QueueARN + name),
			Attributes: map[string]string{
				"RawMessageDelivery": "true",
				"RedrivePolicy":      `{"deadLetterTargetArn": "` + harness.QueueARN + `undeliverable"}`,
			},
		})
		noError(t, err)
	}
	_, err = queues.DeleteQueue(ctx, &sqs.DeleteQueueInput{QueueUrl: e.queueURL("missing")})
	noError(t, err)

	lamp, err := e.mqtt(ctx, "lamp", *a.password.Load())
	noError(t, err)
	lamp.Subscribe(t, "lamps/1", 1)
}

// session is a client's work on one connection.
type session func(context.Context, endpoint) error

// run repeats each session, with the brokers in turn, until stop is called.
func (a *traffic) run(t *testing.T, sessions map[string]session) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	for name, f := range sessions {
		running.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				connection, disconnect := context.WithCancel(ctx)
				err := f(connection, a.brokers[i%len(a.brokers)])
				disconnect()
				a.mu.Lock()
				a.lastErrors[name] = err
				a.mu.Unlock()
				time.Sleep(trafficInterval)
			}
		})
	}
	t.Cleanup(running.Wait)
	return func() {
		cancel()
		running.Wait()
	}
}

func (a *traffic) start(t *testing.T) {
	a.stop = a.run(t, map[string]session{
		"SNS producer": a.publishSNS, "STOMP producer": a.sendSTOMP, "MQTT producer": a.publishMQTT,
		"SQS consumer": a.failJobs, "STOMP consumer": a.consumer("stream"),
	})
}

// produce sends messages until one fails, and expects the others on the given routes.
func (a *traffic) produce(send func(body string) error, routes ...string) error {
	for {
		body := rand.Text()
		if err := send(body); err != nil {
			return err
		}
		a.mu.Lock()
		for _, route := range routes {
			a.acknowledged[route] = append(a.acknowledged[route], body)
		}
		a.mu.Unlock()
		time.Sleep(trafficInterval)
	}
}

func (a *traffic) publishSNS(ctx context.Context, e endpoint) error {
	return a.produce(func(body string) error {
		input := &sns.PublishInput{TopicArn: aws.String(harness.TopicARN + "events"), Message: &body}
		_, err := sns.NewFromConfig(e.aws(*a.key.Load())).Publish(ctx, input)
		return err
	}, "billing", "undeliverable", "failed")
}

func (a *traffic) sendSTOMP(ctx context.Context, e endpoint) error {
	c, err := e.stomp(ctx, "app", *a.password.Load())
	if err != nil {
		return err
	}
	return a.produce(func(body string) error { return c.Do("SEND", body, "destination", "/queue/stream") }, "stream")
}

func (a *traffic) publishMQTT(ctx context.Context, e endpoint) error {
	c, err := e.mqtt(ctx, "switch", *a.password.Load())
	if err != nil {
		return err
	}
	return a.produce(func(body string) error {
		return c.Publish(harness.Publication{Topic: "lamps/1", Body: body, QoS: 1})
	}, "lamp")
}

func (a *traffic) failJobs(ctx context.Context, e endpoint) error {
	input := &sqs.ReceiveMessageInput{QueueUrl: e.queueURL("jobs"), MaxNumberOfMessages: 10, WaitTimeSeconds: 1}
	_, err := sqs.NewFromConfig(e.aws(*a.key.Load())).ReceiveMessage(ctx, input)
	return err
}

func (a *traffic) consumer(queue string) session {
	return func(ctx context.Context, e endpoint) error {
		c, err := e.stomp(ctx, "app", *a.password.Load())
		if err != nil {
			return err
		}
		next := harness.EncodeSTOMP("SUBSCRIBE", "", "id", "1", "destination", "/queue/"+queue, "ack", "client-individual")
		for {
			if err := c.Write(next); err != nil {
				return err
			}
			m, err := c.Read()
			if err != nil {
				return err
			}
			a.record(queue, m.Body)
			next = harness.EncodeSTOMP("ACK", "", "id", m.Headers["ack"])
		}
	}
}

// resumeLamp does not subscribe again, so it receives nothing if the session was lost.
func (a *traffic) resumeLamp(ctx context.Context, e endpoint) error {
	c, err := e.mqtt(ctx, "lamp", *a.password.Load())
	if err != nil {
		return err
	}
	for {
		packet, err := c.Read()
		if err != nil {
			return err
		}
		if m, ok := packet.Content.(*packets.Publish); ok {
			a.record("lamp", string(m.Payload))
			if err := c.Write(harness.MQTTAck(packets.PUBACK, m.PacketID)); err != nil {
				return err
			}
		}
	}
}

func (a *traffic) record(route, body string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.received[[2]string{route, body}] = true
}

// awaitProgress waits until every producer has sent more messages, and returns all that are acknowledged by then.
func (a *traffic) awaitProgress(t *testing.T) (acknowledged map[string][]string) {
	t.Helper()
	a.mu.Lock()
	before := maps.Clone(a.acknowledged)
	a.mu.Unlock()
	eventually(t, func() error {
		a.mu.Lock()
		defer a.mu.Unlock()
		acknowledged = maps.Clone(a.acknowledged)
		for _, route := range []string{"billing", "stream", "lamp"} {
			if len(acknowledged[route]) < len(before[route])+5 {
				return fmt.Errorf("the producer for %s has stopped; last errors: %v", route, a.lastErrors)
			}
		}
		return nil
	})
	return acknowledged
}

// verify checks that the producers still work, and that every acknowledged message arrives.
func (a *traffic) verify(t *testing.T) {
	t.Helper()
	acknowledged := a.awaitProgress(t)
	stop := a.run(t, map[string]session{
		"billing": a.consumer("billing"), "undeliverable": a.consumer("undeliverable"), "failed": a.consumer("failed"),
		"lamp": a.resumeLamp,
	})
	defer stop()
	eventually(t, func() error {
		a.mu.Lock()
		defer a.mu.Unlock()
		missing := map[string]int{}
		for route, bodies := range acknowledged {
			for _, body := range bodies {
				if !a.received[[2]string{route, body}] {
					missing[route]++
				}
			}
		}
		if len(missing) > 0 {
			return fmt.Errorf("acknowledged messages are missing: %v; last errors: %v", missing, a.lastErrors)
		}
		return nil
	})
}
