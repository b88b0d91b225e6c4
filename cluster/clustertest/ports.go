package clustertest

import (
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"syscall"
	"testing"
)

// Ports of FreeAddresses lie below those that the system gives to whoever asks for
// any: so a node that is started again finds its own.
const (
	minPort = 10000
	maxPort = 30000
)

// reserving is an address of loopback on which nobody listens, but to say that a port
// is taken: the test may not use it yet, or have stopped the node that does.
const reserving = "127.0.0.2"

// FreeAddresses returns addresses on loopback that are free for TCP and UDP. No other
// test is given them before this one has ended.
func FreeAddresses(t testing.TB, n int) []string {
	t.Helper()
	var found []string
	for range 100 * n {
		port := strconv.Itoa(minPort + rand.IntN(maxPort-minPort))
		reserved, err := net.Listen("tcp", net.JoinHostPort(reserving, port))
		switch {
		case errors.Is(err, syscall.EADDRINUSE):
			continue
		case err == nil: // there are systems with one address of loopback alone
			t.Cleanup(func() { _ = reserved.Close() })
		}
		address := net.JoinHostPort("127.0.0.1", port)
		ln, err := net.Listen("tcp", address)
		if err != nil {
			continue
		}
		defer ln.Close() // held until all are found, so that they differ
		packets, err := net.ListenPacket("udp", address)
		if err != nil {
			continue
		}
		defer packets.Close()
		if found = append(found, address); len(found) == n {
			return found
		}
	}
	t.Fatalf("no %d addresses are free", n)
	return nil
}
