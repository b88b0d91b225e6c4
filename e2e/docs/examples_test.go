package docs

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/pluginhost"
)

// TestGoExamplesCompile requires each Go code block to be a complete source file.
func TestGoExamplesCompile(t *testing.T) {
	tier.Integration(t)
	for _, b := range findBlocks(t, "go") {
		if b.page == "docs/advanced/plugins.md" {
			continue // this page has incomplete excerpts, which e2e/plugins compares with their source files
		}
		file := writeFile(t, t.TempDir(), "example.go", b.code)
		if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", os.DevNull, file).CombinedOutput(); err != nil {
			t.Errorf("%s:%d: example does not compile: %v\n%s", b.page, b.line, err, out)
		}
	}
}

// TestYAMLExamplesAreValid validates each YAML code block in the documentation as a broker configuration, like "broker
// config check". The files that an example refers to do not have to exist.
func TestYAMLExamplesAreValid(t *testing.T) {
	secretFile := regexp.MustCompile(`\b(secret|client_secret|password)_file: [^\s,}]+`)
	for _, b := range findBlocks(t, "yaml") {
		t.Run(fmt.Sprintf("%s:%d", b.page, b.line), func(t *testing.T) {
			// The configuration loader reads secret files, so point each such setting at a file that exists.
			dir := t.TempDir()
			secret := writeFile(t, dir, "secret", "0123456789abcdef0123456789abcdef")
			file := writeFile(t, dir, "broker.yaml", secretFile.ReplaceAllString(b.code, "${1}_file: "+secret))
			plugins := broker.Standard()
			loaded, err := configs.Load(configs.Sources{File: file}, pluginhost.Sections(plugins)...)
			check(t, err)
			check(t, node.Check(loaded, plugins))
		})
	}
}
