package differential

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

const (
	stompPatience = 10 * time.Second       // how long to wait for an expected frame
	stompSilence  = 700 * time.Millisecond // how long to wait before concluding that no frame is coming
)

// runSTOMP runs one scenario and summarizes the responses. See testdata/stomp.txt for the syntax.
func runSTOMP(address, name string, steps []string) (string, error) {
	clients := map[string]*stompClient{}
	var results []string
	for _, step := range steps {
		step, body, _ := strings.Cut(strings.ReplaceAll(step, "NAME", name), " | ")
		words := strings.Fields(step)
		c, command, args := clients[words[0]], words[1], words[2:]
		if c == nil {
			conn, err := net.Dial("tcp", address)
			if err != nil {
				return "", err
			}
			defer conn.Close()
			limits := frame.Limits{CommandBytes: 32, HeaderBytes: 1 << 20, Headers: 128, BodyBytes: 1 << 20}
			c = &stompClient{conn: conn, reader: frame.NewReader(conn, limits)}
			clients[words[0]] = c
			if command != frame.Connect {
				if failure := c.send(frame.Connect, []string{"accept-version:1.2"}, ""); failure != "" {
					return "", fmt.Errorf("cannot log in: %s", failure)
				}
			}
		}
		if command == "read" {
			n, err := strconv.Atoi(args[0])
			if err != nil {
				return "", err
			}
			results = append(results, c.read(n, args[1:]))
		} else if failure := c.send(command, args, body); failure != "" {
			results = append(results, command+" "+failure)
			if failure == frame.Error {
				break
			}
		}
	}
	return strings.ReplaceAll(cmp.Or(strings.Join(results, "; "), "accepted"), name, "NAME"), nil
}

// stompClient is a raw STOMP client, so that scenarios can send malformed frames. It writes frames without validating
// or escaping them, and does not unescape the headers that it reads.
type stompClient struct {
	conn     net.Conn
	reader   *frame.Reader
	receipts int
	messages []harness.STOMPFrame
	reported int // number of messages already returned by the read method
}

// send writes a frame and waits for the broker to confirm it. It returns an empty string on success, and otherwise a
// word that describes the failure.
func (c *stompClient) send(command string, headers []string, body string) string {
	command, unconfirmed := strings.CutSuffix(command, "!")
	receipt := ""
	if command == frame.Connect {
		headers = append(headers, "login:guest", "passcode:guest")
	} else if !unconfirmed {
		c.receipts++
		receipt = strconv.Itoa(c.receipts)
		headers = append(headers, "receipt:"+receipt)
	}
	text := strings.ReplaceAll(command+"\n"+strings.Join(headers, "\n"), "\n/", "\ndestination:/")
	text = os.Expand(text+"\n\n"+body+"\x00", c.variable)
	if _, err := c.conn.Write([]byte(text)); err != nil {
		return "closed"
	}
	for !unconfirmed {
		f, failure := c.next(stompPatience)
		if failure != "" || f.Command != frame.Message && f.Headers["receipt-id"] == receipt {
			return failure
		}
	}
	return ""
}

func (c *stompClient) variable(name string) string {
	number, header, _ := strings.Cut(name, ".")
	if n, err := strconv.Atoi(number); err == nil && n <= len(c.messages) {
		return c.messages[n-1].Headers[header]
	}
	return map[string]string{"LF": "\n", "NUL": "\x00"}[name]
}

func (c *stompClient) next(timeout time.Duration) (got harness.STOMPFrame, failure string) {
	_ = c.conn.SetReadDeadline(time.Now().Add(timeout)) // if this fails, so does the read
	f, err := c.reader.Read()
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return got, "timeout"
	case err != nil:
		return got, "closed"
	case f.Command == frame.Error:
		return got, frame.Error
	}
	got = harness.STOMPFrame{Command: f.Command, Body: string(f.Body), Headers: map[string]string{}}
	for _, h := range slices.Backward(f.Headers) {
		got.Headers[h.Name] = h.Value
	}
	if f.Command == frame.Message {
		c.messages = append(c.messages, got)
	}
	return got, ""
}

// read waits for n messages, then waits a little longer in case more arrive. It returns the body and the requested
// headers of each message.
func (c *stompClient) read(n int, headers []string) string {
	failure := ""
	for failure == "" {
		timeout := stompSilence
		if len(c.messages) < c.reported+n {
			timeout = stompPatience
		}
		_, failure = c.next(timeout)
	}
	var words []string
	for _, m := range c.messages[c.reported:] {
		words = append(words, strings.Trim(strconv.Quote(m.Body), `"`))
		for _, name := range headers {
			if value, ok := m.Headers[name]; ok {
				words = append(words, name+":"+value)
			}
		}
	}
	c.reported = len(c.messages)
	if failure != "timeout" {
		words = append(words, failure)
	}
	return cmp.Or(strings.Join(words, " "), "nothing")
}
