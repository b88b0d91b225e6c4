package deploy

import (
	"context"
	"io"
	"net"
	"net/url"
	"sync"
	"testing"

	"github.com/leasemq/broker/internal/testing/mysqltest"
	"github.com/leasemq/broker/internal/testing/postgrestest"
)

// startDatabase starts a "mysql" or "postgres" server, and returns a URL with which containers can reach it. The
// containers' network must already exist.
func startDatabase(t *testing.T, kind string) string {
	t.Helper()
	var loopback string
	if kind == "mysql" {
		loopback = mysqltest.Start(t).URL()
	} else {
		loopback = postgrestest.Start(t).URL()
	}
	u, err := url.Parse(loopback)
	noError(t, err)
	u.Host = exposeToContainers(t, u.Host)
	return u.String()
}

// exposeToContainers forwards connections from the containers' network to a loopback address until the test ends. It
// returns the address that containers connect to.
func exposeToContainers(t *testing.T, target string) string {
	ln, err := net.Listen("tcp", containerPrefix+"254:0") // the host's address on the bridge
	noError(t, err)
	var running sync.WaitGroup
	forward := func(from, to net.Conn) {
		_, _ = io.Copy(to, from) // An error ends the connection, like EOF.
		_ = to.Close()
	}
	running.Go(func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", target)
			if err != nil {
				_ = client.Close()
				continue
			}
			context.AfterFunc(t.Context(), func() { _ = client.Close() })
			running.Go(func() { forward(client, server) })
			running.Go(func() { forward(server, client) })
		}
	})
	t.Cleanup(func() {
		_ = ln.Close()
		running.Wait()
	})
	return ln.Addr().String()
}
