// Package differential sends the same input to LeaseMQ and to other brokers, and requires every difference in their
// responses to be documented. "make conformance" installs the other brokers and runs these tests.
package differential

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
)

func TestMain(m *testing.M) {
	if os.Getenv("LEASEMQ_DIFFERENTIAL") != "1" {
		fmt.Println("skipping differential tests: set LEASEMQ_DIFFERENTIAL=1")
		return
	}
	os.Exit(harness.Main(m))
}

// serveUntilCleanup fails the test if a server did not start. Otherwise it returns the address of the given listener,
// and kills the server when the test ends.
func serveUntilCleanup(t *testing.T, listener string, server *servers.Server, err error) string {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Kill)
	return server.Addresses[listener]
}

const differencesPage = "docs/reference/differences.md"

// documentedDifferences parses the tables in a section of differencesPage whose first column is "Scenario". The result
// maps each scenario name to the other cells of its row.
func documentedDifferences(t *testing.T, heading string) map[string][]string {
	t.Helper()
	text, err := os.ReadFile("../../" + differencesPage)
	if err != nil {
		t.Fatal(err)
	}
	_, section, found := strings.Cut(string(text), "\n## "+heading+"\n")
	if !found {
		t.Fatalf("%s has no heading %q", differencesPage, heading)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	rows := map[string][]string{}
	row := regexp.MustCompile("(?m)^\\| `([^`]+)` \\| (.+) \\|$")
	for block := range strings.SplitSeq(section, "\n\n") {
		if !strings.HasPrefix(block, "| Scenario |") {
			continue
		}
		for _, m := range row.FindAllStringSubmatch(block, -1) {
			rows[m[1]] = strings.Split(m[2], " | ")
		}
	}
	return rows
}
