package console_test

import (
	"errors"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin/internal/console"
	"github.com/leasemq/broker/internal/testing/tier"
)

func get(t *testing.T, name string, header ...string) *httptest.ResponseRecorder {
	t.Helper()
	r := httptest.NewRequest(http.MethodGet, console.Path+name, nil)
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	console.New().ServeHTTP(w, r)
	return w
}

// sources returns the contents of the static directory by file name.
func sources(t *testing.T) map[string]string {
	t.Helper()
	files := map[string]string{}
	folder := os.DirFS("static")
	names, err := fs.Glob(folder, "*")
	if err != nil || len(names) == 0 {
		t.Fatalf("static files = %q (error: %v), want at least one", names, err)
	}
	for _, name := range names {
		b, err := fs.ReadFile(folder, name)
		if err != nil {
			t.Fatal(err)
		}
		files[name] = string(b)
	}
	return files
}

func TestServesFilesWithSecurityHeaders(t *testing.T) {
	kinds := map[string]string{
		".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml", ".txt": "text/plain",
	}
	for name, want := range sources(t) {
		w := get(t, name)
		if w.Code != http.StatusOK || w.Body.String() != want {
			t.Errorf("GET %s: got status %d and %d bytes, want 200 and %d bytes", name, w.Code, w.Body.Len(), len(want))
		}
		h := w.Header()
		if kind := kinds[path.Ext(name)]; kind == "" || !strings.HasPrefix(h.Get("Content-Type"), kind) {
			t.Errorf("%s: Content-Type = %q, want %q", name, h.Get("Content-Type"), kind)
		}
		if p := h.Get("Content-Security-Policy"); !strings.HasPrefix(p, "default-src 'none'; script-src 'self'; style-src 'self';") || strings.Contains(p, "unsafe") {
			t.Errorf("%s: unexpected Content-Security-Policy %q", name, p)
		}
		if h.Get("X-Content-Type-Options") != "nosniff" || h.Get("Cache-Control") != "no-cache" {
			t.Errorf("%s: headers = %v, want nosniff and no-cache", name, h)
		}
	}
	if w := get(t, ""); w.Body.String() != get(t, "index.html").Body.String() {
		t.Error("the console root does not serve index.html")
	}
	for _, name := range []string{"none.js", "../console.go", "static/app.js"} {
		if w := get(t, name); w.Code != http.StatusNotFound {
			t.Errorf("%s: status = %d, want 404", name, w.Code)
		}
	}
}

func TestETagRevalidation(t *testing.T) {
	tag := get(t, "app.js").Header().Get("ETag")
	if tag == "" || tag == get(t, "api.js").Header().Get("ETag") {
		t.Fatalf("app.js: ETag %q is empty or not unique", tag)
	}
	if w := get(t, "app.js", "If-None-Match", tag); w.Code != http.StatusNotModified || w.Body.Len() > 0 {
		t.Errorf("matching ETag: got status %d and %d bytes, want 304 and no body", w.Code, w.Body.Len())
	}
	if w := get(t, "app.js", "If-None-Match", `"old"`); w.Code != http.StatusOK {
		t.Errorf("stale ETag: status = %d, want 200", w.Code)
	}
}

// TestFileReferences checks that there are no broken references, unused files or external URLs.
func TestFileReferences(t *testing.T) {
	files := sources(t)
	refers := regexp.MustCompile(`(?:from |import |import\(|src=|href=|url\()["']?([^"'#>)\s]+\.(?:js|css|svg))["']?`)
	used := map[string]bool{"index.html": true, "uPlot.LICENSE.txt": true}
	for name, text := range files {
		for _, m := range refers.FindAllStringSubmatch(text, -1) {
			target := strings.TrimPrefix(m[1], "./")
			if _, ok := files[target]; !ok {
				t.Errorf("%s refers to missing file %s", name, m[1])
			}
			used[target] = true
		}
		text = strings.ReplaceAll(text, "http://www.w3.org/2000/svg", "") // an XML namespace, never fetched
		if found := regexp.MustCompile(`["'(]https?://[^$"']+`).FindString(text); found != "" && found != "'http://127.0.0.1:9325" {
			t.Errorf("%s refers to external URL %s", name, found)
		}
	}
	for name := range files {
		if !used[name] {
			t.Errorf("nothing refers to %s", name)
		}
	}
}

// TestNoInlineCodeOrHTMLInjection checks that the console uses neither of these:
//   - inline code, which the Content-Security-Policy would block
//   - DOM APIs that parse text as markup
func TestNoInlineCodeOrHTMLInjection(t *testing.T) {
	page := regexp.MustCompile(`(?i)<script(?:[^>]*src=)?[^>]*>[^<]|<style|\son\w+=|\sstyle=|javascript:`)
	module := regexp.MustCompile(`HTML\b|createContextualFragment|document\.write|DOMParser|srcdoc|\beval\(|new Function|setAttribute\('style'`)
	for name, text := range sources(t) {
		forbidden := module
		if path.Ext(name) == ".html" {
			forbidden = page
		}
		if found := forbidden.FindString(text); found != "" {
			t.Errorf("%s contains forbidden text %q", name, found)
		}
	}
}

// TestCommandsMatchCLIReference checks that the commands and flags shown in the console exist.
func TestCommandsMatchCLIReference(t *testing.T) {
	b, err := os.ReadFile("../../../../docs/reference/cli.md")
	if err != nil {
		t.Fatal(err)
	}
	reference := string(b)
	_, set, _ := strings.Cut(reference, "## broker queue set\n")
	set, _, _ = strings.Cut(set, "\n## ")
	commands, flags := 0, 0
	for name, text := range sources(t) {
		for _, m := range regexp.MustCompile(`cli\('([^']+)'`).FindAllStringSubmatch(text, -1) {
			commands++
			if !strings.Contains(reference, "\n## broker "+m[1]+"\n") {
				t.Errorf("%s shows the command \"broker %s\", which is not in docs/reference/cli.md", name, m[1])
			}
		}
		for _, m := range regexp.MustCompile(` flag: '([^']+)'`).FindAllStringSubmatch(text, -1) {
			flags++
			if !strings.Contains(set, "`--"+m[1]+"`") {
				t.Errorf("%s shows the flag --%s, which docs/reference/cli.md does not list for \"broker queue set\"", name, m[1])
			}
		}
	}
	if commands < 15 || flags < 8 {
		t.Errorf("found only %d commands and %d flags; update the patterns in this test", commands, flags)
	}
}

func TestAddressesWorkFromWhereTheReaderIs(t *testing.T) {
	tier.Integration(t)
	if _, err := exec.LookPath("node"); err != nil {
		tier.Missing(t, "node is not installed")
	}
	dir := t.TempDir()
	if err := errors.Join(os.CopyFS(dir, os.DirFS("static")), os.WriteFile(dir+"/package.json", []byte(`{"type": "module"}`), 0o600)); err != nil {
		t.Fatal(err)
	}
	const script = `
		const [hostname, queue] = process.argv.slice(1);
		globalThis.location = { hostname };
		globalThis.document = { baseURI: 'http://h' };
		const { addresses } = await import('./connect.js');
		const listeners = {
			sqs: '127.0.0.1:1', sqs_tls: '[::]:2', mqtt: '127.0.0.1:3', mqtt_ws_tls: '0.0.0.0:4',
			stomp: '[::1]:5', openwire_tls: '10.0.0.1:6', amqp_tls: '[::]:7',
		};
		for (const p of addresses({ listeners, sqs: { account: '0', arn_prefix: 'arn:' } }, queue)) {
			console.log([...p.urls, p.unreachable ? '(local) |' : '|', ...p.names].join(' '));
		}`
	for _, c := range []struct{ host, queue, want string }{
		{"mq", "orders", `
https://mq:2 | https://mq:2/0/orders arn:orders
wss://mq:4/mqtt | $queue/orders
stomp://[::1]:5 (local) | /queue/orders
ssl://10.0.0.1:6 | orders
amqps://mq:7 | queue://orders
`},
		{"localhost", "a,/b#", `
https://localhost:2 http://127.0.0.1:1 | https://localhost:2/0/a%2C%2Fb%23 arn:a,/b#
wss://localhost:4/mqtt mqtt://127.0.0.1:3 |
stomp://[::1]:5 | /amq/queue/a%2C%2Fb%23
ssl://10.0.0.1:6 |
amqps://localhost:7 |
`},
	} {
		cmd := exec.CommandContext(t.Context(), "node", "--input-type=module", "--eval", script, "--", c.host, c.queue)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil || "\n"+string(out) != c.want {
			t.Errorf("addresses of %q from %s: error %v, output:\n%swant:%s", c.queue, c.host, err, out, c.want)
		}
	}
}
