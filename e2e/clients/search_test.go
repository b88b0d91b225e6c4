package clients

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// LEASEMQ_DEAD_LETTERS sets the number of dead letters, here and in TestConsoleInABrowser. "make conformance" raises it.
func TestCLIRedrivesOneOfManyDeadLetters(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	total, err := strconv.Atoi(cmp.Or(os.Getenv("LEASEMQ_DEAD_LETTERS"), "2000"))
	if err != nil {
		t.Fatal(err)
	}
	wanted := fmt.Sprintf("order %d.", total-123)
	var letters []byte
	for i := range total {
		letters = fmt.Appendf(letters, `{"body":"order %d.","dead_letter":{"source":"orders","reason":"max_receives"}}`+"\n", i)
	}
	file := filepath.Join(t.TempDir(), "dead.jsonl")
	if err := os.WriteFile(file, letters, 0o600); err != nil {
		t.Fatal(err)
	}
	n := harness.StartNode(t, "--data", t.TempDir())
	expect := func(want string, args ...string) {
		t.Helper()
		if got := harness.CLI(t, n, append([]string{"queue"}, args...)...); !strings.Contains(got, want) {
			t.Fatalf("broker queue %v printed %q, want %q", args, got, want)
		}
	}
	expect("", "create", "dead")
	expect("", "create", "orders", "--dead-letter-queue", "dead", "--dead-letter-max-receives", "3")
	expect(fmt.Sprintf("imported %d messages", total), "import", "dead", file)
	id, _, _ := strings.Cut(harness.CLI(t, n, "queue", "search", "dead", wanted, "-o", "name"), "\n")
	expect("", "redrive", "dead", "--id", id, "--wait")
	expect(wanted, "peek", "orders")
	expect(fmt.Sprintf("\n%d ", total-1), "failures", "dead")
}
