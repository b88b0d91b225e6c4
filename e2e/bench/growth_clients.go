package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sigv4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/internal/localtoken"
)

// The broker's default region and account.
const (
	awsRegion  = "us-east-1"
	awsAccount = "000000000000"
)

func arn(service, name string) string {
	return strings.Join([]string{"arn:aws", service, awsRegion, awsAccount, name}, ":")
}

// load runs a broker-bench command line as the broker's user. Its queues and sessions remain.
func (b *limitedBroker) load(ctx context.Context, line string, duration time.Duration) (*result, error) {
	protocol, _, _ := strings.Cut(line, " ")
	login := map[string]string{
		"sqs":   "--access-key %s --secret-key %s",
		"stomp": "--login %s --passcode %s",
		"mqtt":  "--username %s --password %s",
	}
	credentials := fmt.Sprintf(login[protocol], secureUser, b.password)
	return (&instance{Server: b.server}).run(ctx, line, &contender{args: credentials}, duration)
}

// messages returns the number of messages in a queue, according to the admin API.
func (b *limitedBroker) messages(ctx context.Context, queue string) (int, error) {
	queueURL := "http://" + b.server.Addresses["admin"] + "/api/v1/queues/" + queue
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, queueURL, nil)
	if err != nil {
		return 0, err
	}
	body, err := fetch(request)
	if err != nil {
		return 0, err
	}
	var q struct{ Stats struct{ Messages int } }
	err = json.Unmarshal(body, &q)
	return q.Stats.Messages, err
}

func (b *limitedBroker) expectMessages(ctx context.Context, queue string, want int) error {
	got, err := b.messages(ctx, queue)
	if err == nil && got != want {
		return fmt.Errorf("queue %s has %d messages instead of %d", queue, got, want)
	}
	return err
}

// fetch returns the body of a successful response. For the admin API, it logs in with the broker's local token.
func fetch(request *http.Request) ([]byte, error) {
	client := http.Client{Timeout: requestTimeout, Transport: &localtoken.Transport{Next: http.DefaultTransport}}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return nil, refusalf("status %d: %.400s", response.StatusCode, body)
	}
	return body, err
}

// awsClient sends signed SQS and SNS requests. Like an mqttDriver, it is valid until the broker restarts.
type awsClient struct{ *sqsDriver }

func (b *limitedBroker) aws() awsClient {
	return awsClient{&sqsDriver{
		o:      &options{address: b.server.Addresses["sqs"], Batch: 10},
		Signed: true,
		signer: sigv4.NewSigner(),
		region: awsRegion,
		key:    aws.Credentials{AccessKeyID: secureUser, SecretAccessKey: b.password},
	}}
}

// queue returns a connection for requests to a queue.
func (a awsClient) queue(ctx context.Context, name string) *sqsConn {
	return &sqsConn{ctx: ctx, d: a.sqsDriver, queueURL: "http://" + a.o.address + "/" + awsAccount + "/" + name}
}

// call sends one SQS request on a new connection.
func (a awsClient) call(ctx context.Context, queue, action string, request sqsRequest) error {
	c := a.queue(ctx, queue)
	defer c.close()
	return c.call(action, request)
}

func (a awsClient) createQueue(ctx context.Context, name string) error {
	request := sqsRequest{QueueName: name}
	if strings.HasSuffix(name, ".fifo") {
		request.Attributes = map[string]string{"FifoQueue": "true"}
	}
	return a.call(ctx, name, "CreateQueue", request)
}

// sendGroups creates a queue if necessary, and sends one message to each of n groups, which are numbered from first.
func (a awsClient) sendGroups(ctx context.Context, queue string, first, n int) error {
	if err := a.createQueue(ctx, queue); err != nil {
		return err
	}
	bodies := newBodyPool(1, growthBodyBytes, true)
	var conns [growthClients]*sqsConn
	for i := range conns {
		conns[i] = a.queue(ctx, queue)
		defer conns[i].close()
	}
	return inBatches(ctx, n, 10, func(client, from, to int) error {
		c := conns[client]
		for i := first + from; i < first+to; i++ {
			m := sqsRequest{
				MessageBody: string(bodies.append(nil, stamp{seq: int64(i)})),
				Group:       "order-" + strconv.Itoa(i),
			}
			if strings.HasSuffix(queue, ".fifo") {
				m.DedupID = m.Group
			}
			c.entries = append(c.entries, m)
		}
		return c.submitEntries("SendMessage")
	})
}

// consume receives and deletes n messages, whose bodies must contain the given text.
func (a awsClient) consume(ctx context.Context, queue string, n int, text string) error {
	c := a.queue(ctx, queue)
	defer c.close()
	for n > 0 {
		receive := sqsRequest{MaxNumberOfMessages: min(n, 10), WaitTimeSeconds: 20}
		if err := c.call("ReceiveMessage", receive); err != nil {
			return err
		}
		if len(c.result.Messages) == 0 {
			return fmt.Errorf("queue %s did not deliver %d messages", queue, n)
		}
		for _, m := range c.result.Messages {
			if !strings.Contains(m.Body, text) {
				return fmt.Errorf("queue %s delivered a corrupt message", queue)
			}
			c.entries = append(c.entries, sqsRequest{ReceiptHandle: m.ReceiptHandle})
			n--
		}
		if err := c.submitEntries("DeleteMessage"); err != nil {
			return err
		}
	}
	return nil
}

// sns performs an SNS action.
func (a awsClient) sns(ctx context.Context, action string, form url.Values) error {
	form.Set("Action", action)
	form.Set("Version", "2010-03-31")
	body := []byte(form.Encode())
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+a.o.address+"/", bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	sum := sha256.Sum256(body)
	bodyHash := hex.EncodeToString(sum[:])
	if err := a.signer.SignHTTP(ctx, a.key, request, bodyHash, "sns", a.region, time.Now()); err != nil {
		return err
	}
	if _, err := fetch(request); err != nil {
		return fmt.Errorf("%s: %w", action, err)
	}
	return nil
}

// createTopic creates an SNS topic with n subscribed queues. Their names are the topic's, followed by an index.
func (a awsClient) createTopic(ctx context.Context, topic string, n int, raw bool) error {
	if err := a.sns(ctx, "CreateTopic", url.Values{"Name": {topic}}); err != nil {
		return err
	}
	return inBatches(ctx, n, 1, func(_, i, _ int) error {
		queue := topic + strconv.Itoa(i)
		if err := a.createQueue(ctx, queue); err != nil {
			return err
		}
		return a.sns(ctx, "Subscribe", url.Values{
			"TopicArn": {arn("sns", topic)}, "Protocol": {"sqs"}, "Endpoint": {arn("sqs", queue)},
			"Attributes.entry.1.key": {"RawMessageDelivery"}, "Attributes.entry.1.value": {strconv.FormatBool(raw)},
		})
	})
}

// mqtt returns a driver that connects to the listener "mqtt" or "mqtt_tls".
func (b *limitedBroker) mqtt(listener string) *mqttDriver {
	o := &options{
		address:      b.server.Addresses[listener],
		TLS:          listener == "mqtt_tls",
		tlsConfig:    b.o.tlsConfig,
		prefix:       "growth",
		Destinations: 1,
	}
	return &mqttDriver{Version: "5", QoS: 1, o: o, username: secureUser, password: b.password}
}

// visit connects a client, calls use, and disconnects.
func (d *mqttDriver) visit(ctx context.Context, index int, persistent bool, use func(*mqttConn) error) error {
	ctx, closeConnection := context.WithCancel(ctx)
	defer closeConnection()
	role := "clean"
	if persistent {
		role = "persistent"
	}
	c, err := d.dial(ctx, role, index, persistent)
	if err != nil {
		return err
	}
	if err := use(c); err != nil {
		return err
	}
	c.replies = append(c.replies, c.disconnectFrames...)
	_, err = io.Copy(io.Discard, c.reader)
	return err
}

// createSessions leaves n offline sessions that subscribe to a topic.
func (d *mqttDriver) createSessions(ctx context.Context, n int, topic string) error {
	return inBatches(ctx, n, 1, func(_, i, _ int) error {
		return d.visit(ctx, i, true, func(c *mqttConn) error { return c.subscribe(topic) })
	})
}

// publish sends messages with QoS 1, as many at a time as the server allows, and waits for their acknowledgements.
func (c *mqttConn) publish(messages ...wire.Outgoing) error {
	window := cmp.Or(c.serverReceiveMax, maxWindow)
	sent := 0
	for acked := range messages {
		for ; sent < min(len(messages), acked+window); sent++ {
			m := messages[sent]
			m.ID = uint16(sent%maxWindow + 1)
			m.QoS = 1
			c.replies = m.Append(c.replies, c.version)
		}
		if err := c.expect(packets.Puback); err != nil {
			return fmt.Errorf("publish: %w", err)
		}
		ack, err := wire.ParseAck(&c.packet, c.version)
		if err != nil {
			return err
		}
		if wire.Failed(ack.Reason) {
			return refusalf("server refused a message with code %#02x", ack.Reason)
		}
	}
	return nil
}

// receive reads and acknowledges n messages, which must have the given payload.
func (c *mqttConn) receive(n int, payload []byte) error {
	for range n {
		if err := c.expect(packets.Publish); err != nil {
			return fmt.Errorf("receive: %w", err)
		}
		var p wire.Publish
		if err := wire.ParsePublish(&c.packet, c.version, &p); err != nil {
			return err
		}
		if !bytes.Equal(p.Payload, payload) {
			return c.unexpectedPacket()
		}
		c.reply(packets.Puback, p.ID)
	}
	return nil
}

// expect sends the buffered packets and reads the next one, which must have the given type.
func (c *mqttConn) expect(want byte) error {
	if err := c.conn.SetDeadline(time.Now().Add(requestTimeout)); err != nil {
		return err
	}
	if err := c.readPacket(); err != nil {
		return err
	}
	if c.packet.Type != want {
		return c.unexpectedPacket()
	}
	return nil
}
