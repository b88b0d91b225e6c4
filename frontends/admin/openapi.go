package admin

import (
	"compress/gzip"
	_ "embed"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"net/http"
	"strings"
	"sync"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/internal/yamltext"
)

//go:generate go run ./internal/openapigen

//go:embed openapi.yaml.gz
var openAPISource string

// OpenAPI returns the OpenAPI 3.0 document of the admin listener as JSON.
func OpenAPI() ([]byte, error) {
	source, err := gzip.NewReader(strings.NewReader(openAPISource))
	if err != nil {
		return nil, err
	}
	var doc map[string]any
	if err := yaml.NewDecoder(source).Decode(&doc); err != nil {
		return nil, fmt.Errorf("parse openapi.yaml: %w", err)
	}
	return json.Marshal(doc, json.Deterministic(true), jsontext.WithIndent("  "))
}

func openAPIYAML() ([]byte, error) {
	b, err := OpenAPI()
	if err != nil {
		return nil, err
	}
	return yamltext.Marshal(jsontext.Value(b))
}

// document serves the result of build. The first request calls build, so that the work does not delay startup.
func (s *Server) document(contentType string, build func() ([]byte, error)) http.Handler {
	build = sync.OnceValues(build)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b, err := build()
		if err != nil {
			s.respond(w, r, 0, nil, err)
			return
		}
		w.Header().Set("Content-Type", contentType)
		_, _ = w.Write(b) // an error means that the client has disconnected
	})
}
