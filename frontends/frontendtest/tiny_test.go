package frontendtest_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/plugins"
)

// The rest of this file is the example in the comment of package core.

type frontend struct{ host plugins.Host }

func (*frontend) Name() string { return "tiny" }
func (*frontend) Config() any  { return nil }

func (f *frontend) Init(host plugins.Host) error {
	f.host = host
	return nil
}

func (*frontend) Listeners() []plugins.Listener {
	return []plugins.Listener{{Name: "tiny", Address: ":7070", UsesAuth: true}}
}

// Serve runs while the node is the primary.
func (f *frontend) Serve(ctx context.Context, b plugins.Broker, listeners map[string]net.Listener) error {
	ln := frontends.NewListener(listeners["tiny"], frontends.Limits{Connections: 1000}, f.host.Logger)
	context.AfterFunc(ctx, func() { _ = ln.Close() })
	var conns sync.WaitGroup
	for {
		socket, err := ln.Accept()
		switch {
		case err == nil:
			c := &conn{socket: socket}
			conns.Go(func() { c.serve(ctx, f.host, b) })
		case ctx.Err() == nil:
			return err
		default:
			conns.Wait()
			return nil
		}
	}
}

type conn struct {
	socket net.Conn
	client *core.Client
}

func (c *conn) Close(error) { _ = c.socket.Close() }

func (c *conn) Info() plugins.ConnInfo {
	return plugins.ConnInfo{Principal: c.client.Principal(), Remote: c.socket.RemoteAddr().String()}
}

func (c *conn) serve(ctx context.Context, host plugins.Host, b plugins.Broker) {
	defer c.Close(nil)
	stop := context.AfterFunc(ctx, func() { _ = c.socket.SetReadDeadline(time.Now()) })
	defer stop()
	lines := bufio.NewScanner(c.socket)
	loginTimer := time.AfterFunc(time.Minute, func() { c.Close(nil) })
	defer loginTimer.Stop()
	if !lines.Scan() {
		return
	}
	user, password, _ := strings.Cut(lines.Text(), " ")
	login := frontends.Credentials(c.socket, user, password)
	login.Protocol = "tiny"
	principal, err := host.Auth.Authenticate(ctx, login)
	if err != nil {
		return
	}
	loginTimer.Stop()
	c.client = b.Client(principal)
	untrack, err := host.Track(c) // lets the node list, limit and revoke the connection
	if err != nil {
		return
	}
	defer untrack()
	for lines.Scan() {
		response, err := c.execute(ctx, lines.Text())
		if err != nil {
			response = fmt.Sprintf("ERR %q", err)
		}
		_ = c.socket.SetWriteDeadline(time.Now().Add(frontends.MaxDrain))
		if _, err := fmt.Fprintln(c.socket, response); err != nil {
			return
		}
	}
}

// execute checks no permission or limit, because the core.Client does.
func (c *conn) execute(ctx context.Context, line string) (string, error) {
	var command, queue, arg string
	if _, err := fmt.Sscanf(line, "%s %s %q", &command, &queue, &arg); err != nil {
		return "", err
	}
	writeCtx := context.WithoutCancel(ctx) // a write must report its outcome even during shutdown
	switch command {
	case "SEND":
		m := core.Message{Body: []byte(arg), Origin: core.OriginPlugin}
		_, err := c.client.Publish(writeCtx, queue, []core.Message{m}, nil)
		return "OK", err
	case "RECEIVE":
		wait, err := time.ParseDuration(arg)
		if err != nil {
			return "", err
		}
		alive := func() bool { return frontends.PeerAlive(c.socket) }
		options := core.ReceiveOptions{Wait: min(wait, time.Minute), Alive: alive}
		got, err := c.client.Receive(ctx, queue, options, nil)
		if len(got) == 0 {
			return "EMPTY", err
		}
		handle := c.client.AppendHandle(nil, got[0].Receipt)
		return fmt.Sprintf("MESSAGE %q %t %q", handle, got[0].Redelivered, got[0].Body), err
	case "DELETE":
		s := core.Settlement{Handle: arg, Action: core.SettleDelete}
		errs, err := c.client.Settle(writeCtx, queue, []core.Settlement{s}, nil)
		return "OK", errors.Join(append(errs, err)...)
	}
	return "", errors.New("unknown command")
}
