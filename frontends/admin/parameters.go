package admin

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// queryParameters lists the query parameters of the API route with the given action.
func queryParameters(action string) []string {
	switch action {
	case "overview", "move.list":
		return []string{"limit"}
	case "history.get":
		return []string{"since"}
	case "queue.list":
		return []string{"limit", "after", "prefix", "internal"}
	case "queue.peek", "dead_letter.list":
		return []string{"limit", "after"}
	case "connection.list":
		return []string{"limit", "after", "protocol", "user", "client_id", "remote", "queue"}
	case "connection.close":
		return []string{"protocol", "user", "client_id", "remote", "queue"}
	case "session.list":
		return []string{"limit", "after", "protocol", "user", "client_id"}
	case "binding.list":
		return []string{"limit", "after", "queue"}
	case "binding.delete":
		return []string{"filter", "queue"}
	case "retained.list":
		return []string{"limit", "after", "filter"}
	}
	return nil
}

// queryParameters lists the route's query parameters. Routes that share an action also share its parameters, except for
// filters that would have no effect because the path already names the connection or queue.
func (rt route) queryParameters() []string {
	known := queryParameters(rt.action)
	switch {
	case strings.Contains(rt.pattern, "{connection}"):
		return nil
	case strings.Contains(rt.pattern, "{queue}"):
		return slices.DeleteFunc(known, func(name string) bool { return name == "queue" })
	}
	return known
}

// rejectUnusedQuery wraps each route's handler so that a request with an unsupported query parameter fails. Ignoring
// the parameter would be unsafe. For example, a client might add the unsupported "?if-empty=true" to a DELETE, and lose
// a queue that still has messages.
func (s *Server) rejectUnusedQuery(routes []route) []route {
	for i, rt := range routes {
		if rt.action == "unknown" {
			continue
		}
		known := rt.queryParameters()
		routes[i].handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if err := checkQuery(r.URL.RawQuery, known); err != nil {
				s.respond(w, r, 0, nil, err)
				return
			}
			rt.handler.ServeHTTP(w, r)
		})
	}
	return routes
}

func checkQuery(raw string, known []string) error {
	query, err := url.ParseQuery(raw)
	if err != nil {
		return fmt.Errorf("%w: %w", errBadRequest, err)
	}
	for name, values := range query {
		switch {
		case !slices.Contains(known, name):
			return fmt.Errorf("%w: unknown query parameter %.100q", errBadRequest, name)
		case len(values) > 1:
			return fmt.Errorf("%w: the query parameter %s is given more than once", errBadRequest, name)
		}
	}
	return nil
}

// checkNoBody returns an error unless the request's body is empty, "{}" or "null".
func checkNoBody(r *http.Request) error {
	const maxBytes = 64
	b, err := io.ReadAll(io.LimitReader(r.Body, maxBytes))
	if err != nil || len(b) == maxBytes || !slices.Contains([]string{"", "{}", "null"}, strings.TrimSpace(string(b))) {
		return fmt.Errorf("%w: this request takes no body", errBadRequest)
	}
	return nil
}
