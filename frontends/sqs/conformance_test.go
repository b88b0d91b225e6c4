package sqs

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
)

func TestConformance(t *testing.T) { conformanceSuite().Run(t) }

func conformanceSuite() frontendtest.Suite {
	return frontendtest.Suite{New: func() frontendtest.Plugin { return New() }, Dial: dialPeer, MaxMessageBytes: maxMessageBytes}
}

func dialPeer(t testing.TB, address string) frontendtest.Peer {
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	return &peer{conn: c, br: bufio.NewReader(c)}
}

// peer is an AWS JSON client with a single connection.
type peer struct {
	conn net.Conn
	br   *bufio.Reader
}

func (p *peer) HangUp() { _ = p.conn.Close() }

func (p *peer) do(action string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	if _, err := io.WriteString(p.conn, jsonRequest(action, string(body))); err != nil {
		return err
	}
	a, err := http.ReadResponse(p.br, nil)
	if err != nil {
		return err
	}
	response, err := io.ReadAll(a.Body)
	if err != nil {
		return err
	}
	if a.StatusCode != 200 {
		return fmt.Errorf("%d %s", a.StatusCode, response)
	}
	if len(response) == 0 {
		return nil
	}
	return json.Unmarshal(response, out)
}

func (p *peer) Send(queue string, body []byte) error {
	return p.do("SendMessage", map[string]any{"QueueUrl": queue, "MessageBody": string(body)}, &struct{}{})
}

func (p *peer) Receive(queue string, wait time.Duration) (frontendtest.Message, bool, error) {
	var out struct {
		Messages []struct {
			Body, ReceiptHandle string
			Attributes          map[string]string
		}
	}
	err := p.do("ReceiveMessage", map[string]any{
		"QueueUrl": queue, "WaitTimeSeconds": min(int(wait/time.Second), maxWaitSeconds),
		"MessageSystemAttributeNames": []string{"ApproximateReceiveCount"},
	}, &out)
	if err != nil || len(out.Messages) == 0 {
		return frontendtest.Message{}, false, err
	}
	m := out.Messages[0]
	return frontendtest.Message{
		Queue: queue, Body: []byte(m.Body), Token: m.ReceiptHandle,
		Redelivered: m.Attributes["ApproximateReceiveCount"] != "1",
	}, true, nil
}

func (p *peer) Ack(m frontendtest.Message) error {
	return p.do("DeleteMessage", map[string]any{"QueueUrl": m.Queue, "ReceiptHandle": m.Token}, nil)
}
