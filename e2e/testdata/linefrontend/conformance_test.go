package main

import (
	"errors"
	"fmt"
	"net/textproto"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
)

func TestConformance(t *testing.T) {
	frontendtest.Suite{
		New:             func() frontendtest.Plugin { return New() },
		Dial:            dial,
		MaxMessageBytes: New().config.MaxLine,
	}.Run(t)
}

type peer struct{ *textproto.Conn }

func dial(t testing.TB, address string) frontendtest.Peer {
	c, err := textproto.Dial("tcp", address)
	if err == nil {
		_, err = peer{c}.call("LOGIN")
	}
	if err != nil {
		t.Fatal(err)
	}
	return peer{c}
}

func (p peer) call(format string, args ...any) (string, error) {
	if err := p.PrintfLine(format, args...); err != nil {
		return "", err
	}
	response, err := p.ReadLine()
	if strings.HasPrefix(response, "ERR") {
		err = errors.New(response)
	}
	return response, err
}

func (p peer) Send(queue string, body []byte) error {
	_, err := p.call("PUB %s %q", queue, body)
	return err
}

func (p peer) Receive(queue string, wait time.Duration) (frontendtest.Message, bool, error) {
	m := frontendtest.Message{Queue: queue}
	response, err := p.call("GET %s %v", queue, wait)
	if err != nil || response == "EMPTY" {
		return m, false, err
	}
	_, err = fmt.Sscanf(response, "MSG %s %t %q", &m.Token, &m.Redelivered, &m.Body)
	return m, err == nil, err
}

func (p peer) Ack(m frontendtest.Message) error {
	_, err := p.call("ACK %s %s", m.Queue, m.Token)
	return err
}

func (p peer) HangUp() { _ = p.Close() }
