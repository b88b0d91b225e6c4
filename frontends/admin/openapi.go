package admin

import (
	_ "embed"
	"fmt"
	"net/http"
	"strings"
	"sync"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/internal/queuesettings"
)

//go:embed openapi.yaml
var openAPISource string

// OpenAPI returns the OpenAPI 3.0 document of the admin listener as JSON.
func OpenAPI() ([]byte, error) {
	type object = map[string]any
	var doc object
	if err := yaml.Unmarshal([]byte(openAPISource), &doc); err != nil {
		return nil, fmt.Errorf("parse openapi.yaml: %w", err)
	}
	delete(doc, "x-anchors")
	schemas := doc["components"].(object)["schemas"].(object)
	schemas["QueueSettings"], schemas["QueueSettingsUpdate"] = queuesettings.ResponseSchema(), queuesettings.RequestSchema()
	// Repeat each role in the description, because most viewers and client generators ignore extensions.
	for _, path := range doc["paths"].(object) {
		for _, member := range path.(object) {
			if op, ok := member.(object); ok && op["x-required-role"] != roleNone.String() {
				text, _ := op["description"].(string)
				op["description"] = strings.TrimSpace(fmt.Sprintf("%s Requires the %s role.", text, op["x-required-role"]))
			}
		}
	}
	return json.Marshal(doc, json.Deterministic(true), jsontext.WithIndent("  "))
}

func openAPIYAML() ([]byte, error) {
	b, err := OpenAPI()
	if err != nil {
		return nil, err
	}
	return yaml.JSONToYAML(b)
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
