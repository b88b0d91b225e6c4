package admin

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/internal/jolokia"
)

const (
	// jolokiaNodeHeader carries the jolokia.Node of the node that relays a request.
	jolokiaNodeHeader = "Leasemq-Jolokia-Node"
	// All Jolokia requests together read at most jolokiaRate names, counts or subscriptions per second, after a burst.
	jolokiaRate  = 100_000
	jolokiaBurst = 5 * jolokiaRate
)

func (s *Server) jolokiaRoutes() (routes []route) {
	h := http.HandlerFunc(s.serveJolokia)
	for _, method := range []string{"GET", "POST"} {
		for _, path := range []string{jolokia.Path, jolokia.Path + "/"} {
			routes = append(routes, extraRoute(method, path, adminapi.RoleMonitor, "jolokia", h))
		}
	}
	return routes
}

// admitJolokiaClients accepts two habits of Jolokia's clients: a doubled slash after the base URL, and an arbitrary Origin
// header, which ActiveMQ demands.
//
// Ignoring that header is safe. No Jolokia request changes anything, no response has CORS headers, and sameOriginOnly
// still recognizes a browser's cross-site POST by Sec-Fetch-Site.
func admitJolokiaClients(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if rest, ok := strings.CutPrefix(r.URL.Path, jolokia.Path); ok && (rest == "" || rest[0] == '/') {
			r = r.Clone(r.Context())
			r.Header.Del("Origin")
			r.URL.Path = jolokia.Path + "/" + strings.TrimLeft(rest, "/")
		}
		next.ServeHTTP(w, r)
	})
}

func (s *Server) serveJolokia(w http.ResponseWriter, r *http.Request) {
	if isRepeated(r) {
		s.api(maxSettingsBytes, s.reportToJolokia).ServeHTTP(w, r)
		return
	}
	charged := newChargedWriter(w, r)
	defer charged.close()
	if err := charged.reserve(r, maxSettingsBytes); err != nil {
		s.refuseBody(w, r, err)
		return
	}
	batch, err := parseJolokia(r)
	if err != nil {
		s.respond(w, r, 0, nil, fmt.Errorf("%w: %w", errBadRequest, err))
		return
	}
	node := s.jolokiaNode(r)
	if !batch.Local() && (s.homeProxy != nil || s.backend.Load() == nil) {
		header, _ := json.Marshal(node) // never fails
		r.Header.Set(jolokiaNodeHeader, string(header))
		s.atHome(http.HandlerFunc(s.relay)).ServeHTTP(chargedStream{charged}, r)
		return
	}
	setJolokiaHeaders(w)
	if batch.Respond(chargedStream{charged}, node, newJolokiaSource(s, r, charged)) != nil {
		panic(http.ErrAbortHandler) // drop the connection, so that a partial response does not look complete
	}
}

func setJolokiaHeaders(w http.ResponseWriter) {
	setContentHeaders(w, "application/json; charset=utf-8")
	w.Header().Set("Cross-Origin-Resource-Policy", "same-origin")
}

// maxJolokiaDecodedBytes leaves room for the longest list of ordinary requests.
const maxJolokiaDecodedBytes = 16 << 20

// parseJolokia parses a request with any content type, and leaves the body readable for a relay.
func parseJolokia(r *http.Request) (jolokia.Batch, error) {
	if r.Method != http.MethodPost {
		return jolokia.ParseGet(strings.TrimPrefix(r.URL.Path, jolokia.Path), r.URL.Query())
	}
	body, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, maxSettingsBytes))
	if err != nil {
		return jolokia.Batch{}, fmt.Errorf("reading a body of up to %d bytes: %w", maxSettingsBytes, err)
	}
	if decodedBytes(body) > maxJolokiaDecodedBytes {
		return jolokia.Batch{}, errors.New("the body has too many values; send fewer requests at once")
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	return jolokia.ParsePost(body, r.URL.Query())
}

// jolokiaNode describes the node to which the client sent r.
func (s *Server) jolokiaNode(r *http.Request) (n jolokia.Node) {
	if r.Header.Get(relayedHeader) != "" && json.Unmarshal([]byte(r.Header.Get(jolokiaNodeHeader)), &n) == nil {
		return n
	}
	n = jolokia.Node{Uptime: time.Since(s.started), Standby: s.backend.Load() == nil}
	if s.options.Node != nil {
		described, _ := s.options.Node() // only the description of plugins can fail
		n.Version = described.Version
	}
	for _, check := range append([]Check{s.engineCheck()}, s.options.Checks...) {
		if _, err := check.Run(); err != nil {
			n.Problems = append(n.Problems, check.Name+": "+err.Error())
		}
	}
	used := s.resources()
	if used.Disk != nil && used.Disk.Full {
		n.Problems = append(n.Problems, "the disk or the store is full")
	}
	if used.Memory.Alarm {
		n.Problems = append(n.Problems, "memory is low")
	}
	return n
}
