package limits

import (
	"bytes"
	"cmp"
	"compress/zlib"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/plugins"
)

// A driver implements the operations of the abuse test in one protocol.
type driver struct {
	name  string // name of the plugin and of its plain listener
	has   feature
	http  bool // whether the plain listener serves HTTP
	login func(conn net.Conn, s session) (client, error)
	// If the protocol has a WebSocket listener, these are its path and subprotocol.
	wsPath, wsProtocol string
}

func drivers() []driver {
	const jms = queueCreation | topics | selectors | temporaries | retained | groups | deduplication | delays | rejection |
		transactions | browsers
	return []driver{
		{name: "sqs", login: loginSQS, http: true, has: queueCreation | groups | deduplication | delays | browsers | polls},
		{name: "stomp", login: loginSTOMP, wsPath: "/ws", wsProtocol: "v12.stomp", has: jms},
		{name: "mqtt", login: loginMQTT, wsPath: "/mqtt", wsProtocol: "mqtt", has: topics | retained | sessions},
		{name: "openwire", login: loginOpenWire, has: jms | polls | compression | announcements},
		{name: "amqp", login: loginAMQP, has: jms},
	}
}

func TestEveryFrontendHasAnAbuseDriver(t *testing.T) {
	for _, p := range broker.Standard() {
		_, frontend := p.(plugins.Frontend)
		if frontend && !slices.ContainsFunc(drivers(), func(d driver) bool { return d.name == p.Name() }) {
			t.Errorf("frontend %s has no driver", p.Name())
		}
	}
}

// A feature is a bit mask of capabilities that only some protocols have. Every protocol can send to a queue and
// consume from it.
type feature uint

const (
	queueCreation feature = 1 << iota
	topics                // including durable subscriptions
	selectors
	temporaries
	retained
	sessions // persistent sessions, wills and shared subscriptions
	groups
	deduplication
	delays
	rejection // a consumer can send a message to the dead-letter queue
	transactions
	browsers
	polls
	compression
	announcements // a client can watch the creation of temporary destinations
)

// A client is one connection that has logged in. Its requests are pipelined: only sync reports errors.
type client interface {
	// create creates a queue or a temporary destination. It may leave a queue to be created on first use.
	create(d destination)
	send(m message)
	subscribe(s subscription)
	// unsubscribe deletes a durable subscription. It may end the session.
	unsubscribe(s subscription)
	// receive settles the messages of the client's subscriptions, up to the first whose body starts with prefix.
	receive(prefix string, how settlement)
	// sync waits for the responses to all requests, and returns the first error of the connection.
	sync() error
}

type session struct {
	user, password string
	id             string // client ID
	persistent     bool
	will           *message
	receiveMax     uint16 // MQTT's prefetch; 0 for the default
}

type destinationKind int

const (
	queueKind     destinationKind = iota
	topicKind                     // the name has MQTT's syntax
	tempQueueKind                 // the name is a number
	tempTopicKind                 // the name is a number
	replyKind                     // a temporary topic of a connection that does not exist
	announcementKind
)

type destination struct {
	kind destinationKind
	name string
}

// A message is a message to send. A driver shortens the parts that exceed the limits of its protocol.
type message struct {
	to             destination
	body           string
	headers        []string // alternating names and values
	group, dedupID string
	delay          time.Duration
	retain         bool
	compressed     bool // body is the result of compress
	transaction    int  // if not 0, the number of the message's transaction
	commit         bool // commit the transaction after this message
}

type subscription struct {
	from                          destination
	id, selector                  string
	durable, shared, browse, poll bool
}

type settlement int

const (
	acknowledge settlement = iota
	keep
	reject
)

// firstError remembers the first error of a connection.
type firstError struct{ err error }

// try calls f, unless an earlier call has failed.
func (e *firstError) try(f func() error) {
	if e.err == nil {
		e.err = f()
	}
}

type sqsClient struct {
	firstError
	conn     *harness.HTTPConn
	signer   *v4.Signer
	key      aws.Credentials
	to       string // queue of the unsent messages
	unsent   []harness.SQSSend
	source   subscription
	received []harness.SQSMessage
}

func loginSQS(conn net.Conn, s session) (client, error) {
	c := &sqsClient{
		conn: harness.NewHTTPConn(conn, hangTimeout), signer: v4.NewSigner(),
		key: aws.Credentials{AccessKeyID: s.user, SecretAccessKey: s.password},
	}
	c.call("ListQueues", map[string]any{"QueueNamePrefix": "x"}, nil)
	return c, c.err
}

func sqsURL(queue string) string { return "http://localhost/000000000000/" + queue }

func (c *sqsClient) call(action string, in map[string]any, out any) {
	c.try(func() error {
		body, err := json.Marshal(in)
		if err != nil {
			return err
		}
		req, err := http.NewRequest(http.MethodPost, "http://localhost/", bytes.NewReader(body))
		if err != nil {
			return err
		}
		req.Header.Set("Content-Type", "application/x-amz-json-1.0")
		req.Header.Set("X-Amz-Target", "AmazonSQS."+action)
		hash := fmt.Sprintf("%x", sha256.Sum256(body))
		var encoded bytes.Buffer
		err = cmp.Or(c.signer.SignHTTP(context.Background(), c.key, req, hash, "sqs", "us-east-1", time.Now()), req.Write(&encoded))
		if err = cmp.Or(err, c.conn.Write(encoded.Bytes())); err != nil {
			return err
		}
		r, err := c.conn.Read()
		if err == nil && (r.Status != http.StatusOK || bytes.Contains(r.Body, []byte(`"SenderFault"`))) {
			err = &harness.StatusError{Status: r.Status, Body: string(r.Body)}
		}
		if err != nil || out == nil {
			return err
		}
		return json.Unmarshal(r.Body, out)
	})
}

func (c *sqsClient) create(d destination) {
	in := map[string]any{"QueueName": d.name}
	if strings.HasSuffix(d.name, ".fifo") {
		in["Attributes"] = map[string]string{"FifoQueue": "true"}
	}
	c.call("CreateQueue", in, nil)
}

func (c *sqsClient) send(m message) {
	if c.to != m.to.name || len(c.unsent) == 10 || len(m.body) > 1<<10 {
		_ = c.sync()
	}
	entry := harness.SQSSend{
		Id: strconv.Itoa(len(c.unsent)), MessageBody: m.body[:min(len(m.body), 1_000_000)], MessageGroupId: m.group[:min(len(m.group), 128)],
		MessageDeduplicationId: m.dedupID, DelaySeconds: int(min(m.delay, 15*time.Minute).Seconds()),
		MessageAttributes: map[string]harness.SQSAttribute{},
	}
	for pair := range slices.Chunk(m.headers[:min(len(m.headers), 20)], 2) {
		entry.MessageAttributes[pair[0]] = harness.SQSAttribute{DataType: "String", StringValue: pair[1]}
	}
	c.to, c.unsent = m.to.name, append(c.unsent, entry)
}

func (c *sqsClient) subscribe(s subscription) {
	c.source = s
	c.call("GetQueueAttributes", map[string]any{"QueueUrl": sqsURL(s.from.name)}, nil)
}

func (c *sqsClient) unsubscribe(subscription) {}

func (c *sqsClient) receive(prefix string, how settlement) {
	url := sqsURL(c.source.from.name)
	for c.sync() == nil {
		if len(c.received) == 0 {
			in := map[string]any{"QueueUrl": url, "MaxNumberOfMessages": 10, "WaitTimeSeconds": 20, "VisibilityTimeout": 3600}
			if c.source.browse {
				in["VisibilityTimeout"] = 0
			}
			if c.source.poll {
				in["WaitTimeSeconds"] = 8 // the broker recovers only when an abandoned poll has ended
			}
			var out struct{ Messages []harness.SQSMessage }
			c.call("ReceiveMessage", in, &out)
			if c.received = out.Messages; len(c.received) == 0 {
				c.try(func() error { return fmt.Errorf("a long poll of %s returned no message", url) })
			}
			continue
		}
		m := c.received[0]
		c.received = c.received[1:]
		if how == acknowledge {
			c.call("DeleteMessage", map[string]any{"QueueUrl": url, "ReceiptHandle": m.ReceiptHandle}, nil)
		}
		if strings.HasPrefix(m.Body, prefix) {
			return
		}
	}
}

func (c *sqsClient) sync() error {
	if len(c.unsent) > 0 {
		c.call("SendMessageBatch", map[string]any{"QueueUrl": sqsURL(c.to), "Entries": c.unsent}, nil)
		c.unsent = nil
	}
	return c.err
}

type stompClient struct {
	firstError
	conn        *harness.STOMPClient
	pending     int // receipts that have not arrived
	transaction int
	received    []harness.STOMPFrame
}

func loginSTOMP(conn net.Conn, s session) (client, error) {
	c, err := harness.ConnectSTOMP(conn, "login", s.user, "passcode", s.password, "client-id", s.id)
	return &stompClient{conn: c}, err
}

func dotted(topic string) string {
	return strings.NewReplacer("/", ".", "#", ">", "+", "*").Replace(topic)
}

func stompDestination(d destination) string {
	return map[destinationKind]string{
		queueKind: "/queue/", topicKind: "/topic/", tempQueueKind: "/temp-queue/", tempTopicKind: "/temp-topic/",
		replyKind: "/remote-temp-topic/" + strings.Repeat("a", 32),
	}[d.kind] + dotted(d.name)
}

func (c *stompClient) write(command, body string, headers ...string) {
	c.pending++
	c.try(func() error {
		return c.conn.Write(harness.EncodeSTOMP(command, body, append(headers, "receipt", "r")...))
	})
}

// nonEmpty returns the headers that have a value.
func nonEmpty(headers ...string) (set []string) {
	for pair := range slices.Chunk(headers, 2) {
		if pair[1] != "" {
			set = append(set, pair...)
		}
	}
	return set
}

func (c *stompClient) read() {
	var f harness.STOMPFrame
	if f, c.err = c.conn.Read(); f.Command == "MESSAGE" {
		c.received = append(c.received, f)
	} else {
		c.pending--
	}
}

func (c *stompClient) create(d destination) {
	if d.kind != queueKind {
		c.subscribe(subscription{from: d, id: d.name})
	}
}

func (c *stompClient) send(m message) {
	headers := append(nonEmpty("destination", stompDestination(m.to), "JMSXGroupID", m.group, "_AMQ_DUPL_ID", m.dedupID), m.headers...)
	for i, h := range headers {
		headers[i] = h[:min(len(h), 60_000)]
	}
	if m.delay > 0 {
		headers = append(headers, "AMQ_SCHEDULED_DELAY", fmt.Sprint(m.delay.Milliseconds()))
	}
	if m.retain {
		headers = append(headers, "retain", "true")
	}
	if m.transaction != 0 {
		headers = append(headers, "transaction", strconv.Itoa(m.transaction))
		if m.transaction != c.transaction {
			c.transaction = m.transaction
			c.write("BEGIN", "", "transaction", strconv.Itoa(m.transaction))
		}
	}
	c.write("SEND", m.body, headers...)
	if m.commit {
		c.write("COMMIT", "", "transaction", strconv.Itoa(m.transaction))
	}
}

func (c *stompClient) subscribe(s subscription) {
	headers := nonEmpty("id", s.id, "destination", stompDestination(s.from), "selector", s.selector)
	if s.durable {
		headers = append(headers, "activemq.subscriptionName", s.id)
	}
	if s.browse {
		headers = append(headers, "browser", "true")
	} else {
		headers = append(headers, "ack", "client-individual")
	}
	c.write("SUBSCRIBE", "", headers...)
}

func (c *stompClient) unsubscribe(s subscription) {
	c.write("UNSUBSCRIBE", "", "id", s.id, "activemq.subscriptionName", s.id, "durable", "true")
}

func (c *stompClient) receive(prefix string, how settlement) {
	for c.err == nil {
		if len(c.received) == 0 {
			c.read()
			continue
		}
		m := c.received[0]
		c.received = c.received[1:]
		switch how {
		case acknowledge:
			c.write("ACK", "", "id", m.Headers["ack"])
		case reject:
			c.write("NACK", "", "id", m.Headers["ack"], "requeue", "false")
		}
		if strings.HasPrefix(m.Body, prefix) {
			return
		}
	}
}

func (c *stompClient) sync() error {
	for c.pending > 0 && c.err == nil {
		c.read()
	}
	return c.err
}

type mqttClient struct {
	firstError
	conn     *harness.MQTTClient
	pending  int // acknowledgements that have not arrived
	received []*packets.Publish
}

func loginMQTT(conn net.Conn, s session) (client, error) {
	options := harness.MQTTSession{ID: s.id, User: s.user, Password: s.password, NoKeepAlive: true, ReceiveMax: s.receiveMax}
	if s.persistent {
		options.Expiry = 3600
	}
	if s.will != nil {
		options.Will = &harness.Publication{Topic: s.will.to.name, Body: s.will.body, QoS: 1, Retain: s.will.retain}
	}
	c, err := harness.ConnectMQTT(conn, options)
	return &mqttClient{conn: c}, err
}

func mqttTopic(d destination) string {
	if d.kind == queueKind {
		return "$queue/" + d.name
	}
	return d.name
}

func (c *mqttClient) write(p *packets.ControlPacket) { c.try(func() error { return c.conn.Write(p) }) }

func (c *mqttClient) read() {
	var p *packets.ControlPacket
	if p, c.err = c.conn.Read(); c.err != nil {
		return
	}
	var code byte
	switch p := p.Content.(type) {
	case *packets.Publish:
		c.received = append(c.received, p)
		return
	case *packets.Puback:
		code = p.ReasonCode
	case *packets.Pubrec:
		code = p.ReasonCode
	case *packets.Suback:
		code = p.Reasons[0]
	}
	c.pending--
	if code >= 0x80 {
		c.err = fmt.Errorf("%s with reason code 0x%02x", p.PacketType(), code)
	}
}

func (c *mqttClient) create(destination) {}

func (c *mqttClient) send(m message) {
	c.publish(harness.Publication{Topic: mqttTopic(m.to), Body: m.body, QoS: 1, Retain: m.retain, Edit: func(p *packets.Properties) {
		for pair := range slices.Chunk(m.headers, 2) {
			p.User = append(p.User, packets.User{Key: pair[0], Value: pair[1]})
		}
	}})
}

func (c *mqttClient) publish(p harness.Publication) {
	p.ID = c.conn.NextPacketID()
	c.pending++
	c.write(p.Packet())
}

func (c *mqttClient) subscribe(s subscription) {
	filter := mqttTopic(s.from)
	if s.shared {
		filter = "$share/" + s.id + "/" + filter
	}
	p := packets.NewControlPacket(packets.SUBSCRIBE)
	content := p.Content.(*packets.Subscribe)
	content.PacketID, content.Subscriptions = c.conn.NextPacketID(), []packets.SubOptions{{Topic: filter, QoS: 1}}
	c.pending++
	c.write(p)
}

func (c *mqttClient) unsubscribe(subscription) {
	p := packets.NewControlPacket(packets.DISCONNECT)
	p.Content.(*packets.Disconnect).Properties.SessionExpiryInterval = new(uint32)
	c.write(p)
	if c.err == nil {
		_, _ = c.conn.Read() // the broker closes the connection
	}
}

func (c *mqttClient) receive(prefix string, how settlement) {
	for c.err == nil {
		if len(c.received) == 0 {
			c.read()
			continue
		}
		m := c.received[0]
		c.received = c.received[1:]
		if how == acknowledge && m.QoS == 1 {
			c.write(harness.MQTTAck(packets.PUBACK, m.PacketID))
		}
		if bytes.HasPrefix(m.Payload, []byte(prefix)) {
			return
		}
	}
}

func (c *mqttClient) sync() error {
	for c.pending > 0 && c.err == nil {
		c.read()
	}
	return c.err
}

type openWireClient struct {
	firstError
	conn        *openwiretest.Client
	pending     int // responses that have not arrived
	transaction int
	consumers   int64 // number of the latest consumer
	created     map[destination]bool
	received    []*wire.MessageDispatch
}

func loginOpenWire(conn net.Conn, s session) (client, error) {
	c, err := openwiretest.Connect(conn, wire.ConnectionInfo{
		ConnectionID: wire.ConnectionID(s.id), ClientID: s.id, UserName: s.user, Password: s.password, FaultTolerant: true,
	})
	return &openWireClient{conn: c, created: map[destination]bool{}}, err
}

// compress returns the content of a compressed JMS text message.
func compress(text string) string {
	var b bytes.Buffer
	w := zlib.NewWriter(&b)
	_, _ = w.Write(wire.AppendText(nil, text))
	_ = w.Close()
	return b.String()
}

func (c *openWireClient) id() wire.ConnectionID { return c.conn.Producer.ConnectionID }

func (c *openWireClient) write(cmd wire.Command) {
	cmd.Head().ResponseRequired = true
	c.pending++
	c.try(func() error { return c.conn.Write(cmd) })
}

func (c *openWireClient) read() {
	var cmd wire.Command
	cmd, c.err = c.conn.Read(time.Now().Add(hangTimeout))
	switch cmd := cmd.(type) {
	case *wire.MessageDispatch:
		if cmd.Message != nil && cmd.Message.DataStructure == nil {
			c.received = append(c.received, cmd)
		}
	case *wire.Response:
		c.pending--
	case *wire.ExceptionResponse:
		c.err = (*openwiretest.Error)(&cmd.Exception)
	}
}

// resolve converts d. It creates a temporary destination on first use.
func (c *openWireClient) resolve(d destination) wire.Destination {
	switch d.kind {
	case queueKind:
		return openwiretest.Queue(d.name)
	case topicKind:
		return openwiretest.Topic(dotted(d.name))
	case replyKind:
		return wire.Destination{Kind: wire.TempTopic, Name: "ID:gone:1"}
	case announcementKind:
		return openwiretest.Topic("ActiveMQ.Advisory.TempQueue,ActiveMQ.Advisory.TempTopic")
	}
	temporary := wire.Destination{Kind: wire.TempQueue, Name: fmt.Sprint(c.id(), ":", d.name)}
	if d.kind == tempTopicKind {
		temporary.Kind = wire.TempTopic
	}
	if !c.created[d] {
		c.created[d] = true
		c.write(&wire.DestinationInfo{ConnectionID: c.id(), Destination: temporary})
	}
	return temporary
}

func (c *openWireClient) create(d destination) { c.resolve(d) }

func (c *openWireClient) send(m message) {
	out := c.conn.Text(c.resolve(m.to), m.body)
	out.GroupID, out.Compressed = m.group, m.compressed
	if m.compressed {
		out.Content = []byte(m.body)
	}
	var properties wire.Map
	for pair := range slices.Chunk(m.headers, 2) {
		properties = append(properties, wire.Property{Name: pair[0], Value: pair[1]})
	}
	if m.dedupID != "" {
		properties = append(properties, wire.Property{Name: "_AMQ_DUPL_ID", Value: m.dedupID})
	}
	if m.delay > 0 {
		properties = append(properties, wire.Property{Name: "AMQ_SCHEDULED_DELAY", Value: m.delay.Milliseconds()})
	}
	if m.retain {
		properties = append(properties, wire.Property{Name: "ActiveMQ.Retain", Value: true})
	}
	c.try(func() (err error) {
		out.Properties, err = wire.AppendMap(nil, properties)
		return err
	})
	if m.transaction != 0 {
		out.TransactionID = wire.TransactionID{ConnectionID: c.id(), Value: int64(m.transaction)}
		if m.transaction != c.transaction {
			c.transaction = m.transaction
			c.write(&wire.TransactionInfo{ConnectionID: c.id(), TransactionID: out.TransactionID})
		}
	}
	c.write(out)
	if m.commit {
		c.write(&wire.TransactionInfo{ConnectionID: c.id(), TransactionID: out.TransactionID, Operation: wire.TxCommitOnePhase})
	}
}

func (c *openWireClient) consumer() wire.ConsumerID {
	return wire.ConsumerID{ConnectionID: c.id(), SessionID: c.conn.Producer.SessionID, Value: c.consumers}
}

func (c *openWireClient) subscribe(s subscription) {
	c.consumers++
	info := &wire.ConsumerInfo{
		ConsumerID: c.consumer(), Destination: c.resolve(s.from), Selector: s.selector, Browser: s.browse,
		PrefetchSize: 1000,
	}
	if s.durable {
		info.SubscriptionName = s.id
	}
	if s.poll {
		info.PrefetchSize = 0
	}
	c.write(info)
	if s.poll {
		c.write(&wire.MessagePull{ConsumerID: info.ConsumerID, Destination: info.Destination})
	}
}

// unsubscribe requires s to be the latest subscription.
func (c *openWireClient) unsubscribe(s subscription) {
	c.write(&wire.RemoveInfo{ObjectID: c.consumer(), LastDeliveredSequenceID: -2})
	c.write(&wire.RemoveSubscriptionInfo{ConnectionID: c.id(), ClientID: string(c.id()), SubscriptionName: s.id})
}

func (c *openWireClient) receive(prefix string, how settlement) {
	for c.err == nil {
		if len(c.received) == 0 {
			c.read()
			continue
		}
		d := c.received[0]
		c.received = c.received[1:]
		switch how {
		case acknowledge:
			c.write(openwiretest.NewAck(d, wire.AckIndividual))
		case reject:
			c.write(openwiretest.NewAck(d, wire.AckPoison))
		}
		if text, _ := wire.DecodeText(d.Message.Content); bytes.HasPrefix(text, []byte(prefix)) {
			return
		}
	}
}

func (c *openWireClient) sync() error {
	for c.pending > 0 && c.err == nil {
		c.read()
	}
	return c.err
}
