package clustertest

import (
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"syscall"
	"testing"
)

// FreeAddresses picks ports from this range. The kernel uses higher (ephemeral) ports for outgoing connections, so no
// such connection can take a node's port while the node restarts. The range also ends where that of
// "broker cluster demo" begins, because the demo knows nothing of the reservations.
const (
	minPort = 10000
	maxPort = 20000
	// stompWSPort is the only default port in the range. A broker refuses it for any other listener.
	stompWSPort = "15674"
)

// reservationHost is a second loopback address, used to reserve port numbers. A test's node listens on 127.0.0.1, and
// frees its port whenever it stops. FreeAddresses therefore keeps the same port number open on reservationHost until
// the test ends. FreeAddresses in another test finds the port in use there and skips it.
const reservationHost = "127.0.0.2"

// FreeAddresses returns n loopback addresses that are free for TCP and UDP, and reserves them until the test
// ends.
func FreeAddresses(t testing.TB, n int) []string {
	t.Helper()
	var found []string
	for range 100 * n {
		port := strconv.Itoa(minPort + rand.IntN(maxPort-minPort))
		if port == stompWSPort {
			continue
		}
		reserved, err := net.Listen("tcp", net.JoinHostPort(reservationHost, port))
		switch {
		case errors.Is(err, syscall.EADDRINUSE):
			continue
		case err == nil: // other errors are ignored: some systems have only one loopback address
			t.Cleanup(func() { _ = reserved.Close() })
		}
		address := net.JoinHostPort("127.0.0.1", port)
		ln, err := net.Listen("tcp", address)
		if err != nil {
			continue
		}
		defer ln.Close() // held until return, so that the addresses are distinct
		packets, err := net.ListenPacket("udp", address)
		if err != nil {
			continue
		}
		defer packets.Close()
		if found = append(found, address); len(found) == n {
			return found
		}
	}
	t.Fatalf("cannot find %d free addresses", n)
	return nil
}
