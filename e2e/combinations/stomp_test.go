package combinations

import (
	"cmp"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"testing/synctest"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/stomp"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

func stompDriver() *driver {
	return &driver{
		name:    "STOMP",
		plugin:  func() frontendtest.Plugin { return stomp.New() },
		connect: connectSTOMP,
		traits:  traits{ordered: true, backsOff: true, rejectsInTransactions: true},
	}
}

type stompClient struct {
	conn          net.Conn
	responses     responses
	subscriptions sync.Map // the deliver function for each ID
	lastID        int
	transaction   string
}

func connectSTOMP(conn net.Conn, clientID string) (client, error) {
	c := &stompClient{conn: conn, responses: newResponses()}
	go c.read()
	return c, c.do(frame.Connect, "", object{"accept-version": "1.2", "client-id": clientID})
}

func (c *stompClient) read() {
	in := frame.NewReader(c.conn, frame.Limits{CommandBytes: 32, HeaderBytes: 4096, Headers: 64, BodyBytes: 4096})
	for {
		switch f, err := in.Read(); {
		case err != nil:
			c.responses <- err
			return
		case f.Command == frame.Error:
			c.responses <- &refusal{reason: f.Get("message") + ": " + strings.TrimSpace(string(f.Body))}
		case f.Command == frame.Message:
			id := f.Get("ack")
			count, _ := strconv.Atoi(f.Get("JMSXDeliveryCount"))
			deliver, _ := c.subscriptions.Load(f.Get("subscription"))
			deliver.(func(delivery))(delivery{id: string(f.Body), count: count, replyTo: f.Get("reply-to"), settle: func(ack bool) error {
				return c.do(map[bool]string{true: frame.Ack, false: frame.Nack}[ack], "", object{"id": id})
			}})
		default:
			in.SetVersion(frame.V12)
			c.responses <- nil
		}
	}
}

// do sends a frame in the current transaction, if there is one. It leaves out headers with a zero value, except the prefetch.
func (c *stompClient) do(command, body string, headers object) error {
	b := frame.AppendCommand(nil, command)
	headers["transaction"] = c.transaction
	if command != frame.Connect {
		headers["receipt"] = "r"
	}
	for name, value := range headers {
		if text := fmt.Sprint(value); text != "" && text != "0" && text != "false" || name == "activemq.prefetchSize" {
			b = frame.AppendHeader(b, frame.V12, name, text)
		}
	}
	_, err := c.conn.Write(frame.AppendBody(b, []byte(body)))
	return c.responses.await(err)
}

const stompTemporary = "/temp-queue/replies"

func stompName(d destination) string {
	if d.topic != "" {
		return "/topic/" + d.topic
	}
	return "/queue/" + d.name
}

func (c *stompClient) send(to destination, m message) error {
	headers := object{
		"destination": cmp.Or[any](to.address, stompName(to)), "JMSXGroupID": m.group, "color": m.color, "priority": m.priority,
		"AMQ_SCHEDULED_DELAY": m.delay.Milliseconds(), "ttl": m.ttl.Milliseconds(),
	}
	if m.repeats {
		headers["AMQ_SCHEDULED_PERIOD"] = schedulePeriod.Milliseconds()
		headers["AMQ_SCHEDULED_REPEAT"] = scheduleRepeats
	}
	if !m.request {
		return c.do(frame.Send, m.body(), headers)
	}
	headers["reply-to"] = stompTemporary // also subscribes to it
	return cmp.Or(c.do(frame.Send, m.body(), headers), c.do(frame.Unsubscribe, "", object{"id": stompTemporary}))
}

func (c *stompClient) subscribe(from destination, o options, deliver func(delivery)) error {
	c.lastID++
	c.subscriptions.Store(strconv.Itoa(c.lastID), deliver)
	headers := object{
		"id": c.lastID, "destination": stompName(from), "ack": "client-individual", "selector": o.selector(),
		"activemq.prefetchSize": o.prefetch, "activemq.exclusive": o.exclusive, "activemq.priority": o.priority,
	}
	if from.temporary {
		headers["destination"] = stompTemporary
	}
	if from.topic != "" {
		headers["activemq.subscriptionName"] = from.name
	}
	return c.do(frame.Subscribe, "", headers)
}

func (c *stompClient) begin() error {
	c.transaction = "t"
	return c.do(frame.Begin, "", object{})
}

func (c *stompClient) end(commit bool) error {
	defer func() { c.transaction = "" }()
	return c.do(map[bool]string{true: frame.Commit, false: frame.Abort}[commit], "", object{})
}

func (c *stompClient) close() error {
	if c.lastID > 0 {
		if err := c.do(frame.Unsubscribe, "", object{"id": c.lastID}); err != nil {
			return err
		}
		synctest.Wait() // the client can still acknowledge its messages, so no other consumer may overtake them
	}
	return cmp.Or(c.do(frame.Disconnect, "", object{}), c.conn.Close())
}
