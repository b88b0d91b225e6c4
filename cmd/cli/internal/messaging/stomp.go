package messaging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-stomp/stomp/v3"
	"github.com/go-stomp/stomp/v3/frame"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

const (
	stompDefaultPort = "61613"
	stompTimeout     = 15 * time.Second // time limit for connecting and for each RECEIPT frame
	stompHeartBeat   = 10 * time.Second // heartbeat interval requested from the broker, to detect a dead connection
)

const stompHelp = "\n\nWith --admin stomp://[USER:PASSWORD@]HOST[:PORT], " +
	"uses STOMP instead of the admin API. QUEUE must\n" +
	"exist, or be a STOMP destination such as /queue/orders (created on first use)."

// stompConn wraps a go-stomp connection to add cancellation and timeouts.
type stompConn struct {
	*stomp.Conn
	socket net.Conn
	host   string
}

func dialSTOMP(ctx context.Context, address string) (*stompConn, error) {
	u, err := url.Parse(address) // do not print this error: it would include the password
	if err == nil && strings.Contains(u.Host, ",") {
		return nil, command.Failf(command.ExitUsage, "--admin takes only one stomp:// address, not a list")
	}
	if err != nil || u.Hostname() == "" || strings.Trim(u.Path, "/")+u.RawQuery+u.Fragment != "" {
		return nil, command.Failf(command.ExitUsage,
			"--admin is not of the form stomp://[USER:PASSWORD@]HOST[:PORT]; percent-encode special characters")
	}
	c := &stompConn{host: net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), stompDefaultPort))}
	if c.socket, err = (&net.Dialer{Timeout: stompTimeout}).DialContext(ctx, "tcp", c.host); err != nil {
		return nil, cmp.Or(ctx.Err(),
			command.Failf(command.ExitCannotConnect, "no broker at stomp://%s: %w", c.host, err))
	}
	password, _ := u.User.Password()
	err = c.call(ctx, func() (err error) {
		c.Conn, err = stomp.Connect(c.socket, stomp.ConnOpt.Login(u.User.Username(), password),
			stomp.ConnOpt.HeartBeat(0, stompHeartBeat), stomp.ConnOpt.UnsubscribeReceiptTimeout(0),
			stomp.ConnOpt.Logger(silentLogger{}))
		return err
	})
	if err != nil {
		return nil, err
	}
	return c, nil
}

// call runs a blocking go-stomp operation, and closes the connection if the operation fails.
//
// The operation gets its own goroutine so that it can be abandoned. go-stomp can wait forever for a RECEIPT frame, even
// after the socket is closed.
func (c *stompConn) call(ctx context.Context, operation func() error) (err error) {
	done := make(chan error, 1)
	go func() { done <- operation() }()
	select {
	case err = <-done:
		err = c.withExitCode(err)
	case <-time.After(stompTimeout):
		err = c.withExitCode(fmt.Errorf("no response within %v", stompTimeout))
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		_ = c.socket.Close()
	}
	return err
}

// close ends the STOMP connection. It sends DISCONNECT before closing the socket. Without that frame, the broker would
// count each unacknowledged message as a failed delivery. close does nothing if c is nil.
//
// Errors are ignored, because the broker has already confirmed every send and acknowledgement.
func (c *stompConn) close(ctx context.Context) {
	if c != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		defer cancel()
		_ = c.call(ctx, c.Disconnect)
	}
}

// withExitCode gives a go-stomp error the exit code of the equivalent admin API error.
func (c *stompConn) withExitCode(err error) error {
	if err == nil {
		return nil
	}
	e, _ := errors.AsType[stomp.Error](err)
	if p, ok := errors.AsType[*stomp.Error](err); ok {
		e = *p
	}
	// go-stomp reports an I/O error by making up an ERROR frame that has no body. Treat that as a connection failure.
	if e.Frame == nil || len(e.Frame.Body) == 0 {
		return command.Failf(command.ExitCannotConnect, "STOMP connection to %s failed: %w", c.host, err)
	}
	code := command.ExitError
	switch e.Message {
	case "not_found":
		code = command.ExitNotFound
	case "Access refused":
		code = command.ExitUnauthorized
	case "Invalid destination", "Unknown destination", "Invalid header",
		"Missing header", "Message is too large", "Message rejected":
		code = command.ExitUsage
	}
	return command.Failf(code, "%s: %s", e.Message, strings.TrimSpace(string(e.Frame.Body)))
}

// queueDestination converts a QUEUE argument to a STOMP destination. For example, "orders" becomes "/amq/queue/orders".
//
// It avoids the usual form, "/queue/orders", which would create a missing queue. A command should behave the same over
// STOMP as over the admin API, where a missing queue is not created.
func queueDestination(queue string) string {
	if strings.HasPrefix(queue, "/") {
		return queue
	}
	return "/amq/queue/" + url.PathEscape(queue)
}

// topicDestination converts a topic such as a/b to /topic/a.b.
func topicDestination(topic string) string {
	return "/topic/" + string(match.AppendDotted(nil, topic))
}

// isProtocolHeader reports whether a STOMP header has a special meaning to the broker. Only the other headers represent
// message attributes.
func isProtocolHeader(name string) bool {
	if strings.HasPrefix(name, "AMQ_SCHEDULED_") || strings.HasPrefix(name, "x-first-death-") {
		return true
	}
	return slices.Contains([]string{
		"destination", "content-length", "content-type", "receipt", "transaction", "message-id", "ack", "subscription",
		"redelivered", "timestamp", "priority", "persistent", "retain", "expires", "expiration", "ttl", "x-delay",
		"x-delivery-count", "original-destination", "message_group", "_AMQ_DUPL_ID",
		"JMSXGroupID", "JMSXDeliveryCount", "JMSXGroupFirstForConsumer",
	}, name)
}

// sendHeaders maps a message's properties to SEND headers.
func sendHeaders(m adminapi.NewMessage, retain bool) (*frame.Header, error) {
	h := frame.NewHeader()
	for _, a := range m.Attributes {
		if isProtocolHeader(a.Name) || a.Name == "JMSXUserID" {
			return nil, command.Failf(command.ExitUsage,
				"--attribute %s cannot be sent over STOMP, where this header has a special meaning", a.Name)
		}
		h.Add(a.Name, a.Value)
	}
	if m.Group != "" {
		h.Add("JMSXGroupID", m.Group)
	}
	if m.DedupID != "" {
		h.Add("_AMQ_DUPL_ID", m.DedupID)
	}
	if m.Priority != nil {
		if *m.Priority < 0 || *m.Priority > 9 { // check here, because the broker would silently clamp the priority
			return nil, command.Failf(command.ExitUsage, "--priority must be between 0 and 9, got %d", *m.Priority)
		}
		h.Add("priority", strconv.Itoa(*m.Priority))
	}
	if m.Delay != nil {
		h.Add("AMQ_SCHEDULED_DELAY", fmt.Sprint(time.Duration(*m.Delay).Milliseconds()))
	}
	if m.TTL != 0 {
		ttl := time.Duration(m.TTL)
		if m.Delay != nil && ttl > 0 { // --ttl includes the delay, but the header does not
			ttl = max(ttl-time.Duration(*m.Delay), 0)
		}
		h.Add("expiration", fmt.Sprint(ttl.Milliseconds()))
	}
	if retain {
		h.Add("retain", "true")
	}
	return h, nil
}

// stompSent describes a message that the broker has accepted. It has no message ID, because a RECEIPT frame has none.
type stompSent struct {
	Destination string `json:"destination"`
	Bytes       int    `json:"bytes"`
}

// stompPublisher sends the messages of a "pub" command if --admin is a stomp:// address.
type stompPublisher struct {
	client *command.Client
	conn   *stompConn // nil before the first message
}

// publish sends the messages in order and waits for a RECEIPT frame for each.
func (p *stompPublisher) publish(
	ctx context.Context, out *command.Output, destination string, batch []adminapi.NewMessage, retain bool,
) error {
	var sent []stompSent
	t := command.Table{Header: []string{"DESTINATION", "BYTES"}}
	for _, m := range batch {
		header, err := sendHeaders(m, retain)
		if err == nil && p.conn == nil {
			p.conn, err = dialSTOMP(ctx, p.client.Address)
		}
		if err != nil {
			return err
		}
		body := append([]byte(m.Body), m.BodyBase64...)
		err = p.conn.call(ctx, func() error {
			return p.conn.Send(destination, m.ContentType, body, stomp.SendOpt.Receipt, func(f *frame.Frame) error {
				f.Header.AddHeader(header)
				return nil
			})
		})
		if err != nil {
			return err
		}
		sent = append(sent, stompSent{destination, len(body)})
		t.Add(destination, strconv.Itoa(len(body)))
	}
	return out.Show(sent, t)
}

// silentLogger discards go-stomp's log output. No error is lost, because the library also returns each one to the
// caller.
type silentLogger struct{}

func (silentLogger) Debugf(string, ...any)   {}
func (silentLogger) Infof(string, ...any)    {}
func (silentLogger) Warningf(string, ...any) {}
func (silentLogger) Errorf(string, ...any)   {}
func (silentLogger) Debug(string)            {}
func (silentLogger) Info(string)             {}
func (silentLogger) Warning(string)          {}
func (silentLogger) Error(string)            {}
