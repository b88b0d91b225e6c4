package console

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"fmt"
	"net/http"
	"path"
	"strings"
	"time"
)

// Path is the URL prefix of the console.
const Path = "/console/"

// policy is the Content-Security-Policy. It allows only same-origin resources and no inline code.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"frame-ancestors 'none'; base-uri 'none'; form-action 'none'"

//go:embed static
var static embed.FS

// file is an embedded file with its response headers.
type file struct {
	body        []byte
	contentType string
	etag        string
}

// New returns a handler for all URLs under Path.
func New() http.Handler {
	files := readFiles()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := strings.TrimPrefix(r.URL.Path, Path)
		if name == "" {
			name = "index.html"
		}
		f, ok := files[name]
		if !ok {
			http.NotFound(w, r)
			return
		}
		h := w.Header()
		h.Set("Content-Type", f.contentType)
		h.Set("ETag", f.etag)
		h.Set("Cache-Control", "no-cache") // always revalidate, so upgrades take effect immediately
		h.Set("Content-Security-Policy", policy)
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("X-Content-Type-Options", "nosniff")
		http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(f.body))
	})
}

// readFiles returns the embedded files by name. It panics if a file is unreadable or has an unknown extension. Neither
// can happen in a release, because the tests request every file.
func readFiles() map[string]file {
	const folder = "static"
	entries, err := static.ReadDir(folder)
	if err != nil {
		panic(fmt.Sprintf("console: %v", err))
	}
	files := map[string]file{}
	for _, e := range entries {
		body, err := static.ReadFile(path.Join(folder, e.Name()))
		if err != nil {
			panic(fmt.Sprintf("console: %v", err))
		}
		sum := sha256.Sum256(body)
		files[e.Name()] = file{
			body:        body,
			contentType: contentTypeOf(e.Name()),
			etag:        `"` + hex.EncodeToString(sum[:16]) + `"`,
		}
	}
	return files
}

// contentTypeOf returns a file's MIME type. It avoids the system MIME table, which may be incomplete.
func contentTypeOf(name string) string {
	switch path.Ext(name) {
	case ".html":
		return "text/html; charset=utf-8"
	case ".css":
		return "text/css; charset=utf-8"
	case ".js":
		return "text/javascript; charset=utf-8"
	case ".txt":
		return "text/plain; charset=utf-8"
	case ".svg":
		return "image/svg+xml"
	}
	panic("console: unknown content type for " + name)
}
