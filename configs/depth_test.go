package configs_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/configs/elasticmq"
)

// Without the nesting limit, the parser would allocate gigabytes for these inputs.
func TestDeepFilesAreRefused(t *testing.T) {
	const deep = 8000
	for name, text := range map[string]string{
		"lists":              "frontends: " + strings.Repeat("[", deep),
		"closed":             "frontends: " + strings.Repeat("[", deep) + strings.Repeat("]", deep),
		"mappings":           "queues: " + strings.Repeat("{a: ", deep),
		"block lists":        "frontends:\n  " + strings.Repeat("- ", deep),
		"closed in strings":  "frontends: " + strings.Repeat(`["]",`, deep),
		"closed in comments": "frontends: " + strings.Repeat("[ # ]\n ", deep),
		"anchored lists":     "frontends:\n  " + strings.Repeat("- &a ", deep),
		"block keys":         strings.Repeat("? ", deep),
	} {
		path := filepath.Join(t.TempDir(), "broker.yaml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		t.Run(name, func(t *testing.T) { _ = wantLoadError(t, configs.Sources{File: path}, "nested too deep") })
	}
	keys := "BROKER_SQS_ACCESS_KEYS=" + strings.Repeat("[", deep)
	_ = wantLoadError(t, configs.Sources{Environ: []string{keys}}, "nested too deep")
}

// A file with many brackets and dashes must load as long as they are not nested inside each other.
func TestShallowFilesAreNotTooDeep(t *testing.T) {
	tags := strings.Repeat("# - [] {} ---\n", 200) + "queues:\n  a:\n    tags:\n      x: '" + strings.Repeat("[{- ", 60) + "'\n"
	path := filepath.Join(t.TempDir(), "broker.yaml")
	if err := os.WriteFile(path, []byte(tags), 0o600); err != nil {
		t.Fatal(err)
	}
	if l := load(t, configs.Sources{File: path}); len(l.Config.Queues) != 1 {
		t.Errorf("loaded %d queues, want 1", len(l.Config.Queues))
	}
}

// The parser would copy the long key for each item, and each error would repeat the long line.
func TestLongKeysAndLinesAreNotRepeated(t *testing.T) {
	longKey := strings.Repeat("k", 5000) + ": [a, b]"
	_ = wantLoadError(t, configs.Sources{File: write(t, "broker.yaml", longKey)}, "longer than 4096 bytes")

	line := "queues: {"
	for i := range 1000 {
		line += fmt.Sprintf("q%d: {delay: x}, ", i)
	}
	line += "}"
	_, err := tryLoad(configs.Sources{File: write(t, "broker.yaml", line)})
	if err == nil || len(err.Error()) > 100*len(line) {
		t.Errorf("got %.200v, want errors that do not quote the line", err)
	}
}

func TestManyDocumentsAreRefused(t *testing.T) {
	_ = wantLoadError(t, configs.Sources{File: write(t, "broker.yaml", strings.Repeat("---\n", 1000))}, "too many documents")
}

// A device file reports no size and never reaches EOF.
func TestEndlessFilesAreRefused(t *testing.T) {
	const endless = "/dev/zero"
	if _, err := os.Stat(endless); err != nil {
		t.Skip(err)
	}
	large := write(t, "large", strings.Repeat("a", 17<<20))
	for path, want := range map[string]string{endless: "NUL byte", large: "larger than"} {
		_ = wantLoadError(t, configs.Sources{File: path}, want)
		_ = wantLoadError(t, configs.Sources{Import: elasticmq.Importer(path, nil)}, want)
		_ = wantLoadError(t, configs.Sources{Environ: []string{"BROKER_SQS_ACCOUNT_FILE=" + path}}, want)
	}
}
