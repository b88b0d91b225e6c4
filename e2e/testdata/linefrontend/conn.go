package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/plugins"
)

// conn is one client connection. It implements plugins.Conn.
type conn struct {
	plugin  *Plugin
	broker  plugins.Broker
	socket  net.Conn
	client  *core.Client // nil until LOGIN succeeds
	user    core.Principal
	untrack func()
}

func (c *conn) Info() plugins.ConnInfo {
	return plugins.ConnInfo{Principal: c.user, Remote: c.socket.RemoteAddr().String(), Socket: c.socket}
}

func (c *conn) Close(error) { _ = c.socket.Close() }

func (c *conn) serve(ctx context.Context) {
	defer c.socket.Close()
	// When the node shuts down or stops being primary, stop reading but let the current command respond.
	stop := context.AfterFunc(ctx, func() { _ = c.socket.SetReadDeadline(time.Now()) })
	defer stop()
	loginTimer := time.AfterFunc(time.Minute, func() { c.Close(nil) })
	defer loginTimer.Stop()
	reader := bufio.NewReaderSize(c.socket, c.plugin.config.MaxLine)
	for ctx.Err() == nil {
		line, err := reader.ReadSlice('\n')
		if err != nil {
			break
		}
		c.plugin.commands.Inc()
		response, err := c.execute(ctx, strings.TrimSpace(string(line)))
		if err != nil {
			c.plugin.host.Traffic.Add(traffic.Errors, 1)
			response = "ERR " + err.Error()
		} else {
			loginTimer.Stop()
		}
		_ = c.socket.SetWriteDeadline(time.Now().Add(frontends.MaxDrain))
		if _, err := fmt.Fprintln(c.socket, response); err != nil {
			break
		}
	}
	if c.untrack != nil {
		c.untrack()
	}
}

func (c *conn) execute(ctx context.Context, line string) (string, error) {
	command, rest, _ := strings.Cut(line, " ")
	name, arg, _ := strings.Cut(rest, " ")
	switch {
	case c.client == nil && command == "LOGIN":
		return "OK", c.login(ctx, name, arg)
	case c.client == nil:
		return "", errors.New("send LOGIN first")
	case command == "PUB":
		return c.publish(context.WithoutCancel(ctx), name, arg)
	case command == "GET":
		return c.receive(ctx, name, arg)
	case command == "ACK":
		return "OK", c.ack(context.WithoutCancel(ctx), name, arg)
	}
	return "", errors.New("expected PUB, GET or ACK")
}

func (c *conn) login(ctx context.Context, user, password string) error {
	login := frontends.Credentials(c.socket, user, password)
	login.Protocol = "line"
	principal, err := c.plugin.host.Auth.Authenticate(ctx, login)
	if err != nil {
		return plugins.ErrUnauthenticated // do not tell the client why the login failed
	}
	client := c.broker.Client(principal)
	c.user = client.Principal()
	if c.untrack, err = c.plugin.host.Track(c); err != nil {
		return err
	}
	c.client = client
	return nil
}

func (c *conn) publish(ctx context.Context, queue, quoted string) (string, error) {
	body, err := strconv.Unquote(quoted)
	if err != nil {
		return "", errors.New("the body must be a quoted string")
	}
	m := core.Message{Body: []byte(body), Origin: core.OriginPlugin}
	c.plugin.host.Traffic.Add(traffic.Received, 1)
	published, err := c.client.Publish(ctx, queue, []core.Message{m}, nil)
	if err != nil {
		c.plugin.host.Traffic.Add(traffic.Refused, 1)
		return "", err
	}
	return "OK " + published[0].ID.String(), nil
}

func (c *conn) receive(ctx context.Context, queue, timeout string) (string, error) {
	wait, err := time.ParseDuration(timeout)
	if err != nil {
		return "", err
	}
	deliveries, err := c.client.Receive(ctx, queue, core.ReceiveOptions{
		Max: 1, Wait: min(wait, time.Minute),
		Alive: func() bool { return frontends.PeerAlive(c.socket) },
	}, nil)
	if err != nil || len(deliveries) == 0 {
		return "EMPTY", err
	}
	d := deliveries[0]
	c.plugin.host.Traffic.Add(traffic.Delivered, 1)
	return fmt.Sprintf("MSG %s %t %q", c.client.AppendHandle(nil, d.Receipt), d.Redelivered, d.Body), nil
}

func (c *conn) ack(ctx context.Context, queue, handle string) error {
	errs, err := c.client.Settle(ctx, queue, []core.Settlement{{Handle: handle, Action: core.SettleDelete}}, nil)
	if err = errors.Join(append(errs, err)...); err == nil {
		c.plugin.host.Traffic.Add(traffic.Acknowledged, 1)
	}
	return err
}
