package clients

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestCLIRedrivesOneOfManyDeadLetters(t *testing.T) {
	t.Parallel()
	var letters []byte
	for i := range 100_000 {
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
	expect("imported 100000 messages", "import", "dead", file)
	id, _, _ := strings.Cut(harness.CLI(t, n, "queue", "search", "dead", "order 98765.", "-o", "name"), "\n")
	expect("", "redrive", "dead", "--id", id, "--wait")
	expect("order 98765.", "peek", "orders")
	expect("\n99999 ", "failures", "dead")
}
