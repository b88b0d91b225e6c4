// Package openapitest checks the HTTP traffic of tests against the OpenAPI document of the admin API. Only tests may
// import it.
package openapitest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"

	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// Validator is an http.RoundTripper that validates every response of a documented operation. If the response reports
// success, it validates the request too. Undocumented statuses, fields and query parameters are violations.
type Validator struct {
	mux *http.ServeMux // finds the operation of a request

	mu         sync.Mutex
	untested   map[string]bool // IDs of the operations that have had no valid success response
	violations []error
}

// New returns a Validator that sends requests with http.DefaultTransport.
func New() (*Validator, error) {
	b, err := admin.OpenAPI()
	if err != nil {
		return nil, err
	}
	doc, err := openapi3.NewLoader().LoadFromData(b)
	if err != nil {
		return nil, err
	}
	for _, s := range doc.Components.Schemas {
		forbidUnknownFields(s.Value)
	}
	openapi3filter.RegisterBodyDecoder(adminapi.LinesContentType, decodeLines)
	v := &Validator{mux: http.NewServeMux(), untested: map[string]bool{}}
	for path, item := range doc.Paths.Map() {
		for method, op := range item.Operations() {
			v.untested[op.OperationID] = true
			route := &routers.Route{Spec: doc, Path: path, PathItem: item, Method: method, Operation: op}
			pattern := strings.Replace(path, "{session}", "{session...}", 1) // a session ID may have unescaped slashes
			v.mux.HandleFunc(method+" "+pattern, func(w http.ResponseWriter, _ *http.Request) {
				w.(*match).route = route
			})
		}
	}
	return v, nil
}

// match receives the route that Validator.mux has found.
type match struct {
	http.ResponseWriter
	route *routers.Route
}

// forbidUnknownFields makes a schema reject undocumented fields. The published response schemas allow such fields, so
// that generated clients keep working with newer brokers.
func forbidUnknownFields(s *openapi3.Schema) {
	if extra := &s.AdditionalProperties; len(s.Properties) > 0 && extra.Has == nil && extra.Schema == nil {
		extra.Has = new(false)
	}
	for _, property := range s.Properties {
		forbidUnknownFields(property.Value)
	}
}

// RoundTrip sends a request. It returns an error if the exchange violates the document.
func (v *Validator) RoundTrip(r *http.Request) (*http.Response, error) {
	sent := &recordedBody{ReadCloser: r.Body}
	out := r.Clone(r.Context())
	if r.Body != nil && r.Body != http.NoBody {
		out.Body = sent
	}
	res, err := http.DefaultTransport.RoundTrip(out)
	if err != nil {
		return nil, err
	}
	r = r.Clone(r.Context())
	r.Body = sent.replay()
	r.GetBody = nil
	if err := v.Check(r, res); err != nil {
		return nil, err
	}
	return res, nil
}

// Check validates one exchange. It consumes the request body, and replaces the response body with a copy. It ignores
// HEAD requests, the routes of plugins, and undocumented paths outside /api/.
func (v *Validator) Check(r *http.Request, res *http.Response) error {
	found := &match{ResponseWriter: httptest.NewRecorder()}
	v.mux.ServeHTTP(found, r)
	undocumented := strings.HasPrefix(r.URL.Path, "/api/v1/plugins/") || strings.HasPrefix(r.URL.Path, "/api/jolokia")
	outsideAPI := found.route == nil && !strings.HasPrefix(r.URL.Path, "/api/")
	if r.Method == http.MethodHead || undocumented || outsideAPI {
		return nil
	}
	body, err := io.ReadAll(res.Body)
	if err = errors.Join(err, res.Body.Close()); err != nil {
		return err
	}
	res.Body = io.NopCloser(bytes.NewReader(body))
	err = validate(found.route, r, res, body)

	v.mu.Lock()
	defer v.mu.Unlock()
	if err != nil {
		err = fmt.Errorf("%s %s with status %d violates openapi.yaml: %.600s",
			r.Method, r.URL.RequestURI(), res.StatusCode, err)
		v.violations = append(v.violations, err)
	} else if res.StatusCode < http.StatusMultipleChoices {
		delete(v.untested, found.route.Operation.OperationID)
	}
	return err
}

// validate compares an exchange with its operation. The route is nil if the document has no operation for the request.
func validate(route *routers.Route, r *http.Request, res *http.Response, body []byte) error {
	succeeded := res.StatusCode < http.StatusMultipleChoices
	if route == nil {
		if succeeded {
			return errors.New("undocumented operation")
		}
		return nil
	}
	options := &openapi3filter.Options{
		IncludeResponseStatus: true,
		SkipSettingDefaults:   true,
		AuthenticationFunc:    openapi3filter.NoopAuthenticationFunc,
	}
	request := &openapi3filter.RequestValidationInput{
		Request:    r,
		Route:      route,
		Options:    options,
		PathParams: map[string]string{},
	}
	for _, p := range route.PathItem.Parameters {
		request.PathParams[p.Value.Name] = r.PathValue(p.Value.Name)
	}
	if succeeded {
		for name := range r.URL.Query() {
			if route.Operation.Parameters.GetByInAndName("query", name) == nil {
				return fmt.Errorf("undocumented query parameter %q", name)
			}
		}
		if err := openapi3filter.ValidateRequest(r.Context(), request); err != nil {
			return err
		}
	}
	response := &openapi3filter.ResponseValidationInput{
		RequestValidationInput: request,
		Status:                 res.StatusCode,
		Header:                 res.Header,
		Options:                options,
	}
	return openapi3filter.ValidateResponse(r.Context(), response.SetBodyBytes(body))
}

// CloseIdleConnections supports [http.Client.CloseIdleConnections].
func (*Validator) CloseIdleConnections() { new(http.Client).CloseIdleConnections() }

// Err returns all violations so far, including those whose errors a test has ignored.
func (v *Validator) Err() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	return errors.Join(v.violations...)
}

// Untested returns the IDs of the operations that have not yet had a valid success response.
func (v *Validator) Untested() []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Sorted(maps.Keys(v.untested))
}

// recordedBody keeps a copy of a request body while the transport reads it. Reading the body in advance would break
// tests that stall an upload.
type recordedBody struct {
	io.ReadCloser
	mu   sync.Mutex
	read []byte
}

func (b *recordedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.read = append(b.read, p[:n]...)
	return n, err
}

// replay returns the bytes that have been read so far.
func (b *recordedBody) replay() io.ReadCloser {
	b.mu.Lock()
	defer b.mu.Unlock()
	return io.NopCloser(bytes.NewReader(b.read))
}

// decodeLines decodes a body of JSON lines. The document describes such a body as a string, or by the schema of one line,
// in which case only the first line is checked.
func decodeLines(
	body io.Reader, header http.Header, schema *openapi3.SchemaRef, encoding openapi3filter.EncodingFn,
) (any, error) {
	if schema.Value.Type.Is("string") {
		return openapi3filter.PlainBodyDecoder(body, header, schema, encoding)
	}
	return openapi3filter.JSONBodyDecoder(body, header, schema, encoding)
}
