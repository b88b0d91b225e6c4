package docs

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// builtSite returns the folder that "make docs" has written.
func builtSite(t *testing.T) string {
	t.Helper()
	tier.External(t)
	const folder = root + "/bin/docs"
	if _, err := os.Stat(folder + "/index.html"); err != nil {
		tier.Missing(t, "the site is not built; run make docs")
	}
	return folder
}

// TestSiteInABrowser searches the site for the answers to common questions, and follows its links.
func TestSiteInABrowser(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	chromium := harness.Program(t, "LEASEMQ_CHROMIUM", "chromium-headless-shell")
	harness.NeedPackage(t, "playwright-core")
	harness.NeedPackage(t, "axe-core")
	harness.HoldHostNetwork(t)
	server := httptest.NewServer(http.StripPrefix("/manual", http.FileServer(http.Dir(builtSite(t)))))
	defer server.Close()

	out, err := exec.CommandContext(t.Context(), node, "testdata/site.mjs", chromium, server.URL+"/manual/").CombinedOutput()
	t.Logf("%s", out)
	check(t, err)
}

func TestSiteBuildRejectsMistakes(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	builtSite(t) // so the tools are installed
	cache, err := filepath.Abs(root + "/.cache")
	check(t, err)
	for name, c := range map[string]struct{ file, text, want string }{
		"no mistake":    {"a.md", "[x](index.md#guides) [x](#title) [x](site/hugo.yaml) [x](site)", ""},
		"page":          {"a.md", "[x](b.md)", "links to missing file"},
		"source file":   {"a.md", "[x](../b.go)", "links to missing file b.go"},
		"heading":       {"a.md", "[x](index.md#b)", "index.md#b"},
		"own heading":   {"a.md", "[x](#b)", "a.md#b"},
		"image":         {"a.md", "![x](images/b.png)", "shows images/b.png"},
		"unlisted page": {"b.md", "", "b.md is missing from the navigation"},
	} {
		t.Run(name, func(t *testing.T) {
			repository := t.TempDir()
			docs := filepath.Join(repository, "docs")
			check(t, os.CopyFS(docs+"/site", os.DirFS(root+"/docs/site")))
			check(t, os.Symlink(cache, repository+"/.cache"))
			writeFile(t, docs, "index.md", "# Index\n\n## Guides\n\n- [A](a.md)\n")
			writeFile(t, docs, "a.md", "# Title\n")
			writeFile(t, docs, c.file, "# Title\n\n"+c.text+"\n")

			out, err := exec.CommandContext(t.Context(), root+"/.ci/docs", repository).CombinedOutput()
			if (err != nil) != (c.want != "") || !strings.Contains(string(out), c.want) {
				t.Errorf("the build returned %v, want the error %q:\n%s", err, c.want, out)
			}
		})
	}
}
