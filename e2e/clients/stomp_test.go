package clients

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestSTOMPClientPython drives the broker with stomp.py in each version of STOMP.
func TestSTOMPClientPython(t *testing.T) {
	tier.AcrossShards(t)
	tier.Integration(t)
	t.Parallel() // This test spends most of its time waiting.
	python := harness.Program(t, "LEASEMQ_PYTHON_STOMP", "/usr/bin/python3")
	harness.NeedModule(t, python, "stomp")
	for _, version := range []string{"1.0", "1.1", "1.2"} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			runSTOMPScript(t, python, filepath.Join("testdata", "python", "stomp_client.py"), version)
		})
	}
}

// TestSTOMPClientRuby runs the Ruby stomp gem.
func TestSTOMPClientRuby(t *testing.T) {
	tier.AcrossShards(t)
	tier.Integration(t)
	t.Parallel()
	ruby := harness.Program(t, "LEASEMQ_RUBY", "/usr/bin/ruby")
	if out, err := exec.CommandContext(t.Context(), ruby, "-e", "require 'stomp'").CombinedOutput(); err != nil {
		tier.Missing(t, "%s cannot load the stomp gem: %v\n%s", ruby, err, out)
	}
	for _, version := range []string{"1.0", "1.1", "1.2"} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			runSTOMPScript(t, ruby, filepath.Join("testdata", "ruby", "stomp_client.rb"), version)
		})
	}
}

// TestSTOMPClientStompJS runs @stomp/stompjs over WebSocket with text and binary frames.
func TestSTOMPClientStompJS(t *testing.T) {
	tier.AcrossShards(t)
	tier.Integration(t)
	t.Parallel()
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "@stomp/stompjs")
	harness.NeedPackage(t, "ws")
	for _, kind := range []string{"text", "binary"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			runSTOMPScript(t, node, filepath.Join("testdata", "js", "stompjs.mjs"), kind)
		})
	}
}

// TestSTOMPClientStompit runs stompit over TCP.
func TestSTOMPClientStompit(t *testing.T) {
	tier.AcrossShards(t)
	tier.Integration(t)
	t.Parallel()
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "stompit")
	runSTOMPScript(t, node, filepath.Join("testdata", "js", "stompit.mjs"))
}

// endpoints describes a protocol's TCP and WebSocket endpoints.
type endpoints struct {
	name    string // environment variable prefix
	tcp, ws func(n *harness.Node) string
	// directPath is the URL path for WebSocket connections that go straight to the broker. relayed is the path for
	// those that go through the test's TCP proxy.
	directPath, relayed string
}

func stompEndpoints() endpoints {
	return endpoints{"STOMP", func(n *harness.Node) string { return n.STOMP }, func(n *harness.Node) string { return n.WS }, "/ws", "/stomp"}
}

func runSTOMPScript(t *testing.T, name string, args ...string) {
	t.Helper()
	runAcrossRestart(t, stompEndpoints(), name, args...)
}

// runAcrossRestart starts a broker, runs a client script against it and checks that the script succeeds. The script can
// ask for a broker restart by printing RESTART. The test then kills and restarts the broker, and writes a newline to
// the script's stdin to let the script continue.
//
// The script gets its addresses from environment variables. For example, if w.name is "STOMP":
//   - STOMP_PORT and STOMP_WS point to the first broker process.
//   - STOMP_RELAY_PORT and STOMP_RELAY_WS point to proxies that keep working after the restart.
func runAcrossRestart(t *testing.T, w endpoints, name string, args ...string) {
	t.Helper()
	n, restart := startDurableBroker(t)
	tcp, ws := newRelay(t, w.tcp(n)), newRelay(t, w.ws(n))
	_, port, _ := net.SplitHostPort(w.tcp(n))
	_, relayPort, _ := net.SplitHostPort(tcp.address())
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = append(harness.ClientEnv(n), w.name+"_PORT="+port, w.name+"_RELAY_PORT="+relayPort,
		w.name+"_WS=ws://"+w.ws(n)+w.directPath, w.name+"_RELAY_WS=ws://"+ws.address()+w.relayed)
	cmd.WaitDelay = time.Second
	var errors bytes.Buffer
	cmd.Stderr = &errors
	stdin, err1 := cmd.StdinPipe()
	stdout, err2 := cmd.StdoutPipe()
	if err1 != nil || err2 != nil {
		t.Fatal(err1, err2)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		out.WriteString(lines.Text() + "\n")
		if lines.Text() == "RESTART" {
			n = restart()
			tcp.target.Store(w.tcp(n))
			ws.target.Store(w.ws(n))
			_, _ = io.WriteString(stdin, "\n") // ignore the error: the script may have exited, which Wait reports
		}
	}
	err := cmd.Wait()
	t.Logf("%s %s\n%s", name, strings.Join(args, " "), out.String())
	if err != nil {
		t.Errorf("%s: %v\n%s\nbroker: %s", name, err, errors.Bytes(), n.Log)
	}
	n.RequireAlive()
}

// relay is a TCP proxy that provides a stable address across broker restarts.
type relay struct {
	ln     net.Listener
	target atomic.Value // holds the broker's current address as a string
}

func newRelay(t *testing.T, target string) *relay {
	t.Helper()
	ln, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := &relay{ln: ln}
	r.target.Store(target)
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			serving.Go(func() { r.forward(t.Context(), client) })
		}
	})
	t.Cleanup(func() {
		_ = ln.Close()
		serving.Wait()
	})
	return r
}

func (r *relay) address() string { return r.ln.Addr().String() }

// forward connects the client to the broker and copies bytes in both directions. When either connection closes, forward
// closes the other one.
func (r *relay) forward(ctx context.Context, client net.Conn) {
	defer client.Close()
	server, err := new(net.Dialer).DialContext(ctx, "tcp", r.target.Load().(string))
	if err != nil {
		return // the broker is down
	}
	defer server.Close()
	stop := context.AfterFunc(ctx, func() {
		_ = client.Close()
		_ = server.Close()
	})
	defer stop()
	done := make(chan struct{}, 2)
	for _, pair := range [][2]net.Conn{{client, server}, {server, client}} {
		go func() {
			_, _ = io.Copy(pair[0], pair[1])
			done <- struct{}{}
		}()
	}
	<-done
	_ = client.Close()
	_ = server.Close()
	<-done
}
