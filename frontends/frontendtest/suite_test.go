package frontendtest_test

import (
	"errors"
	"fmt"
	"net/textproto"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
)

func TestCoreExampleConforms(t *testing.T) {
	frontendtest.Suite{
		New:             func() frontendtest.Plugin { return new(frontend) },
		Dial:            dial,
		MaxMessageBytes: 16 << 10,
	}.Run(t)
}

func TestCoreCommentShowsTheTestedExample(t *testing.T) {
	read := func(name string) string {
		b, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	_, example, found := strings.Cut(read("tiny_test.go"), "package core.\n\n")
	comment := strings.NewReplacer("\n//\t", "\n", "\n//", "\n").Replace(read("../../core/doc.go"))
	if !found || !strings.Contains(comment, example) {
		t.Error("the example in core/doc.go differs from tiny_test.go")
	}
}

type peer struct{ *textproto.Conn }

func dial(t testing.TB, address string) frontendtest.Peer {
	c, err := textproto.Dial("tcp", address)
	if err == nil {
		err = c.PrintfLine("") // logs in anonymously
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
	_, err := p.call("SEND %s %q", queue, body)
	return err
}

func (p peer) Receive(queue string, wait time.Duration) (frontendtest.Message, bool, error) {
	m := frontendtest.Message{Queue: queue}
	response, err := p.call("RECEIVE %s %q", queue, wait)
	if err != nil || response == "EMPTY" {
		return m, false, err
	}
	_, err = fmt.Sscanf(response, "MESSAGE %q %t %q", &m.Token, &m.Redelivered, &m.Body)
	return m, err == nil, err
}

func (p peer) Ack(m frontendtest.Message) error {
	_, err := p.call("DELETE %s %q", m.Queue, m.Token)
	return err
}

func (p peer) HangUp() { _ = p.Close() }
