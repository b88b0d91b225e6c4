// Package differential sends the same input to LeaseMQ and to other brokers, and requires every difference in their
// responses to be documented. "make conformance" installs the other brokers and runs these tests.
package differential

import (
	"fmt"
	"net"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

func TestMain(m *testing.M) {
	if os.Getenv("LEASEMQ_DIFFERENTIAL") != "1" {
		fmt.Println("skipping differential tests: set LEASEMQ_DIFFERENTIAL=1")
		return
	}
	os.Exit(harness.Main(m))
}

// freePort returns an unused loopback port.
func freePort(t *testing.T) int {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	return ln.Addr().(*net.TCPAddr).Port
}

// startServer starts a server process that runs until the test ends. It waits until the server listens on the given
// loopback port, then returns the server's address.
func startServer(t *testing.T, port int, command ...string) string {
	t.Helper()
	server, address := harness.SpawnCommand(t, command), fmt.Sprintf("127.0.0.1:%d", port)
	err := harness.Eventually(5*time.Minute, func() (bool, error) {
		server.RequireAlive()
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return false, nil
		}
		return true, conn.Close()
	})
	if err != nil {
		t.Fatalf("%s did not start: %v\n%s", command[0], err, server.Log)
	}
	return address
}

// documentedDifferences parses the tables of a page in the docs directory. It uses only rows whose first cell is a
// scenario name in backticks. The result maps each scenario name to the other cells of its row.
func documentedDifferences(t *testing.T, page string) map[string][]string {
	t.Helper()
	text, err := os.ReadFile("../../docs/" + page)
	if err != nil {
		t.Fatal(err)
	}
	rows := map[string][]string{}
	for _, m := range regexp.MustCompile("(?m)^\\| `([^`]+)` \\| (.+) \\|$").FindAllStringSubmatch(string(text), -1) {
		rows[m[1]] = strings.Split(m[2], " | ")
	}
	return rows
}
