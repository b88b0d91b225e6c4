package combinations

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/sqs"
)

func sqsDriver() *driver {
	const absent, noSubscription = "not part of SQS", "a receive has no such option"
	return &driver{
		name:   "SQS",
		plugin: func() frontendtest.Plugin { return sqs.New() },
		connect: func(conn net.Conn, _ string) (client, error) {
			return &sqsClient{conn: conn, in: bufio.NewReader(conn)}, nil
		},
		traits:     traits{polls: true},
		cannotSend: map[features]string{priority: absent, expiry: absent, transactions: absent, temporary: absent, schedules: absent},
		cannotReceive: map[features]string{
			selectors: noSubscription, exclusive: noSubscription, consumerPriority: noSubscription,
			transactions: absent, temporary: absent, durable: absent,
		},
	}
}

type object = map[string]any

type sqsClient struct {
	conn    net.Conn
	in      *bufio.Reader
	receive func() (done bool)
	polling sync.WaitGroup
	closing atomic.Bool
}

func (c *sqsClient) call(action string, to destination, in object, out any) error {
	in["QueueUrl"] = to.name
	body, _ := json.Marshal(in) // cannot fail for these types
	if _, err := fmt.Fprintf(c.conn, "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/x-amz-json-1.0\r\n"+
		"X-Amz-Target: AmazonSQS.%s\r\nContent-Length: %d\r\n\r\n%s", action, len(body), body); err != nil {
		return err
	}
	response, err := http.ReadResponse(c.in, nil)
	if err != nil {
		return err
	}
	if body, err = io.ReadAll(response.Body); err != nil || len(bytes.TrimSpace(body)) == 0 {
		return err
	}
	if response.StatusCode == http.StatusOK {
		return json.Unmarshal(body, out)
	}
	var failure struct{ Message string }
	if err := json.Unmarshal(body, &failure); err != nil || response.StatusCode == http.StatusInternalServerError {
		return fmt.Errorf("%s: %s", response.Status, body)
	}
	return &refusal{reason: failure.Message}
}

func (c *sqsClient) send(to destination, m message) error {
	in := object{"MessageBody": m.body()}
	if m.group != "" {
		in["MessageGroupId"] = m.group
	}
	if to.isFIFO() {
		in["MessageDeduplicationId"] = rand.Text()
	}
	if m.color != "" {
		in["MessageAttributes"] = object{"color": object{"DataType": "String", "StringValue": m.color}}
	}
	if m.delay > 0 {
		in["DelaySeconds"] = m.delay.Seconds()
	}
	return c.call("SendMessage", to, in, new(object))
}

func (c *sqsClient) subscribe(from destination, o options, deliver func(delivery)) error {
	c.receive = func() bool {
		var out struct {
			Messages []struct {
				Body, ReceiptHandle string
				Attributes          map[string]string
			}
		}
		err := c.call("ReceiveMessage", from, object{
			"MaxNumberOfMessages": max(o.prefetch, 1), "WaitTimeSeconds": 3, "VisibilityTimeout": 600, "AttributeNames": []string{"All"},
		}, &out)
		for _, m := range out.Messages {
			count, _ := strconv.Atoi(m.Attributes["ApproximateReceiveCount"])
			deliver(delivery{id: m.Body, count: count, settle: func(ack bool) error {
				if ack {
					return c.call("DeleteMessage", from, object{"ReceiptHandle": m.ReceiptHandle}, new(object))
				}
				return c.call("ChangeMessageVisibility", from, object{"ReceiptHandle": m.ReceiptHandle, "VisibilityTimeout": 0}, new(object))
			}})
		}
		return err != nil || len(out.Messages) > 0 // after an error, the model misses the deliveries
	}
	return nil
}

func (c *sqsClient) request(int) error {
	c.polling.Go(func() {
		for !c.closing.Load() && !c.receive() {
		}
	})
	return nil
}

func (c *sqsClient) close() error {
	c.closing.Store(true)
	c.polling.Wait()
	return c.conn.Close()
}
