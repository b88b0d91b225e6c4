package bridge

import (
	"fmt"
	"io"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/bridge"
)

const (
	remoteMessages = 2000 // sent through a connection that is cut
	remoteWindow   = 100  // the default window
	remoteCuts     = 2
	remoteCutBytes = 15_000 // between cuts; a few hundred messages at most
)

// installed returns the path of something that .ci/bridge has installed.
func installed(t *testing.T, name string) string {
	path, err := filepath.Abs(filepath.Join("..", "..", ".cache", name))
	must(t, err)
	return path
}

// keepServer logs the version of a server that has just been started, and kills it when the test ends.
func keepServer(t *testing.T, s *servers.Server, err error) {
	t.Helper()
	must(t, err)
	t.Cleanup(s.Kill)
	t.Logf("version %s", s.Version)
}

// bridgeTo starts a broker with one remote, named "far". The arguments queues and links are inserted into its
// configuration file as inline YAML, without the enclosing braces or brackets.
func bridgeTo(t *testing.T, url, password, queues, links string) *site {
	t.Helper()
	return newSite(t).start(`{queues: {%s}, bridge: {site: eu, remotes: [{name: far, urls: [%q], user: guest, password: %s, links: [%s]}]}}`,
		queues, url, password, links)
}

// awaitLinkError waits until each of the site's links is in a state, with an error that matches a regular expression and
// without poison messages.
func awaitLinkError(t *testing.T, s *site, state, pattern string) {
	t.Helper()
	await(t, "the error "+pattern, func() error {
		links := s.awaitLinks(state)
		if slices.ContainsFunc(links, func(l bridge.Status) bool {
			return !regexp.MustCompile(pattern).MatchString(l.LastError) || l.Poison != 0
		}) {
			return fmt.Errorf("links %+v", links)
		}
		for _, l := range links {
			t.Log(l.LastError)
		}
		return nil
	})
}

// awaitLinkCounts waits until the site's links have the given counts.
func awaitLinkCounts(t *testing.T, s *site, want ...bridge.Counts) {
	t.Helper()
	await(t, fmt.Sprintf("the counts %+v", want), func() error {
		links, err := s.links()
		if !slices.EqualFunc(links, want, func(l bridge.Status, n bridge.Counts) bool { return l.Counts == n }) {
			return fmt.Errorf("links %+v, error %v", links, err)
		}
		return nil
	})
}

// peekBodies returns the bodies of a local queue's messages.
func peekBodies(s *site, queue string) (bodies []string) {
	for _, m := range s.peek(queue) {
		bodies = append(bodies, m.Body)
	}
	return bodies
}

// attributeValue returns the value of a message's attribute, or "" if it has none.
func attributeValue(m adminapi.Message, name string) string {
	if i := slices.IndexFunc(m.Attributes, func(a adminapi.Attribute) bool { return a.Name == name }); i >= 0 {
		return m.Attributes[i].Value
	}
	return ""
}

// coversNumbers returns an error unless the bodies are the numbers below n, in any order, with at most the given repeats.
func coversNumbers(bodies []string, n, repeats int) error {
	seen := map[string]bool{}
	for _, body := range bodies {
		seen[body] = true
	}
	for i := range n {
		if !seen[strconv.Itoa(i)] {
			return fmt.Errorf("message %d is missing; got %d messages, of which %d are distinct", i, len(bodies), len(seen))
		}
	}
	if len(seen) != n || len(bodies) > n+repeats {
		return fmt.Errorf("got %d messages, of which %d are distinct; want %d and at most %d repeats", len(bodies), len(seen), n, repeats)
	}
	return nil
}

// awaitNumbers waits until a local queue holds the numbers below n, with at most the given repeats.
func awaitNumbers(t *testing.T, s *site, queue string, n, repeats int) {
	t.Helper()
	await(t, "all messages in "+queue, func() error {
		if stats := s.stats(queue); stats.Messages < int64(n) {
			links, _ := s.links()
			return fmt.Errorf("it has %d; links: %+v", stats.Messages, links)
		}
		return coversNumbers(peekBodies(s, queue), n, repeats)
	})
}

// cutter is a proxy that cuts a connection whenever another remoteCutBytes have been sent, remoteCuts times. Unlike a cut
// at a certain time, that always happens while messages are in flight.
type cutter struct {
	bytes atomic.Int64
}

// startCutter returns the address of a cutter. The test fails unless it makes all its cuts.
func startCutter(t *testing.T, target string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	var c cutter
	var running sync.WaitGroup
	running.Go(func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			server, err := net.Dial("tcp", target)
			if err != nil {
				client.Close()
				continue
			}
			running.Go(func() { c.copy(client, server) })
			running.Go(func() { c.copy(server, client) })
		}
	})
	t.Cleanup(func() { // runs after the site, which is started later, has been killed
		listener.Close()
		running.Wait()
		if c.bytes.Load() < remoteCuts*remoteCutBytes {
			t.Errorf("only %d bytes were sent, which is too few for %d cuts", c.bytes.Load(), remoteCuts)
		}
	})
	return listener.Addr().String()
}

func (c *cutter) copy(to, from net.Conn) {
	defer to.Close()
	_, _ = io.Copy(io.MultiWriter(c, to), from) // any error ends the connection
}

// Write counts bytes, and fails when it is time for a cut.
func (c *cutter) Write(p []byte) (int, error) {
	after := c.bytes.Add(int64(len(p)))
	if cuts := (after - int64(len(p))) / remoteCutBytes; cuts < remoteCuts && after/remoteCutBytes > cuts {
		return 0, net.ErrClosed
	}
	return len(p), nil
}
