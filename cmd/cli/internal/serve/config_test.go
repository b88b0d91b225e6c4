package serve

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node/pluginhost"
)

// Each round gives one text to every setting that can parse it. The texts include the zero values, which must not turn
// back into defaults, and strings that YAML could take for something else.
func TestShownSettingsLoadBackUnchanged(t *testing.T) {
	sections := pluginhost.Sections(broker.Standard())
	for _, text := range []string{
		"", "0", "0s", "false", "true", "007", "0.00000025", "1537KiB", "36h0.5s", "unlimited", "null", "[]", "*,a: #b", `C:\new "x"`,
		"{a: {}, b.fifo: {delay: 0s, content_dedup: false, max_messages: 0, copy_to: [], tags: {on: ''}}}",
		"[{match: '>', prefetch: 0, dead_letter: {queue: dead, max_receives: 3}}]",
		"[{name: ann, queues: 0}]",
		"{mqtt: {allow_anonymous: false, max_connections_per_address: 0, trusted_proxies: [10.0.0.0/24]}}",
	} {
		want := configs.Default(sections...)
		for _, f := range want.Fields() {
			changed := want.With()
			// Secrets are not shown, and a secret's file would have to exist.
			if changed.Set(f.Key, text) == nil && !strings.Contains(f.Text(changed), "HIDDEN") && !strings.HasSuffix(f.Key, "_file") {
				want = changed
			}
		}
		var shown strings.Builder
		if err := showSettings(&command.Output{Writer: &shown, Format: "yaml"}, &configs.Loaded{Config: want}, true); err != nil {
			t.Fatal(err)
		}
		file := filepath.Join(t.TempDir(), "shown.yaml")
		if err := os.WriteFile(file, []byte(shown.String()), 0o644); err != nil {
			t.Fatal(err)
		}
		got, err := configs.Load(configs.Sources{File: file}, sections...)
		if err != nil {
			t.Errorf("with %q: %v", text, err)
		}
		for _, f := range want.Fields() {
			if f.Differs(got.Config, want) {
				t.Errorf("%s = %q after loading, want %q", f.Key, f.Text(got.Config), f.Text(want))
			}
		}
	}
}
