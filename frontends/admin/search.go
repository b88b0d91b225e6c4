package admin

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
)

// MessageFilter selects the messages that meet all its conditions; see [inspect.Filter]. As query parameters, the
// conditions have the same names as in JSON, and id and state can be repeated.
type MessageFilter struct {
	IDs       []string `json:"id,omitempty"`
	Text      string   `json:"text,omitempty"`
	Selector  string   `json:"selector,omitempty"`
	States    []string `json:"state,omitempty"`
	Group     string   `json:"group,omitempty"`
	OlderThan Duration `json:"older_than,omitzero"`
	NewerThan Duration `json:"newer_than,omitzero"`
	Source    string   `json:"source,omitempty"`
	Cause     string   `json:"cause,omitempty"`
}

// parameters maps the name of each query parameter to its field.
func (f *MessageFilter) parameters() map[string]any {
	return map[string]any{
		"id": &f.IDs, "text": &f.Text, "selector": &f.Selector, "state": &f.States, "group": &f.Group,
		"older_than": &f.OlderThan, "newer_than": &f.NewerThan, "source": &f.Source, "cause": &f.Cause,
	}
}

func filterParameters() []string { return slices.Collect(maps.Keys(new(MessageFilter).parameters())) }

// Query returns the filter as query parameters.
func (f *MessageFilter) Query() url.Values {
	query := url.Values{}
	for name, field := range f.parameters() {
		switch v := field.(type) {
		case *[]string:
			query[name] = *v
		case *string:
			if *v != "" {
				query.Set(name, *v)
			}
		case *Duration:
			if *v != 0 {
				query.Set(name, time.Duration(*v).String())
			}
		}
	}
	return query
}

// parseFilter is the inverse of [MessageFilter.Query].
func parseFilter(query url.Values) (f MessageFilter, _ error) {
	for name, field := range f.parameters() {
		if !query.Has(name) {
			continue
		}
		switch v := field.(type) {
		case *[]string:
			*v = query[name]
		case *string:
			*v = query.Get(name)
		case *Duration:
			if err := v.UnmarshalText([]byte(query.Get(name))); err != nil {
				return f, fmt.Errorf("%w: %s: %w", errBadRequest, name, err)
			}
		}
	}
	return f, nil
}

// IsZero reports whether the filter has no condition.
func (f *MessageFilter) IsZero() bool {
	converted := f.filter()
	return converted.IsZero()
}

// filter converts f to the core's type. The core validates it.
func (f *MessageFilter) filter() inspect.Filter {
	out := inspect.Filter{
		IDs: f.IDs, Text: f.Text, Selector: f.Selector, Group: f.Group, Source: f.Source, Cause: f.Cause,
		MinAge: time.Duration(f.OlderThan), MaxAge: time.Duration(f.NewerThan),
	}
	for _, s := range f.States {
		out.States = append(out.States, inspect.State(s))
	}
	return out
}

// search runs the step of a search that a request's query parameters describe. It also returns the cursor of the next
// step, or "" at the end of the queue.
func (a *backend) search(r *http.Request, defaultLimit, maxLimit int) (page core.SearchPage, next string, err error) {
	var o core.SearchOptions
	if o.Limit, err = queryInt(r, "limit", defaultLimit, maxLimit); err != nil {
		return page, "", err
	}
	if o.After, err = parseCursor(r.URL.Query().Get("after")); err != nil {
		return page, "", err
	}
	f, err := parseFilter(r.URL.Query())
	if err != nil {
		return page, "", err
	}
	o.Filter = f.filter()
	if page, err = a.client.Search(r.Context(), r.PathValue("queue"), o); page.More {
		next = formatCursor(page.Next)
	}
	return page, next, err
}

func (a *backend) peek(r *http.Request) (int, any, error) {
	page, next, err := a.search(r, 10, maxMessages)
	list := MessageList{Messages: make([]Message, len(page.Messages)), Examined: page.Examined, Next: next}
	for i := range page.Messages {
		list.Messages[i] = a.peekedMessage(&page.Messages[i])
	}
	return http.StatusOK, list, err
}

// FailureList counts all messages of a queue by source queue and failure cause.
type FailureList struct {
	Messages int       `json:"messages"`
	Failures []Failure `json:"failures"` // the largest group first
}

// Failure is a group of dead letters. Source and Reason are empty for messages that were sent directly to the queue.
type Failure struct {
	Source string `json:"source"`
	Reason string `json:"reason"`
	// Explanation is the consumer's. It is part of a message's content, so a monitor's groups do not have it.
	Explanation string `json:"explanation,omitempty"`
	// Other marks the rest of a source and reason in a queue that has too many different explanations to list.
	Other bool `json:"other,omitzero"`
	// Cause and Source are the filter conditions that find the group. With Other, they find all groups of the reason.
	Cause    string    `json:"cause"`
	Messages int       `json:"messages"`
	Last     time.Time `json:"last,omitzero"` // when the latest of these messages was dead-lettered
}

// listFailures reads the whole queue. It takes turns with other searches after each step.
func (s *Server) listFailures(a *backend, r *http.Request) (int, any, error) {
	list, sum := FailureList{}, inspect.Failures{}
	isMonitor := s.access.callerRole(callerOf(r)) == roleMonitor
	for page := (core.SearchPage{More: true}); page.More; list.Messages += page.Matched {
		var err error
		if page, err = a.client.Search(r.Context(), r.PathValue("queue"), core.SearchOptions{After: page.Next, Count: true}); err != nil {
			return 0, nil, err
		}
		for _, g := range page.Failures.Sorted() {
			if isMonitor {
				g.Explanation, g.Other = "", false
			}
			sum.Add(g)
		}
	}
	groups := map[inspect.FailureKey]int{} // per source and reason
	for g := range sum {
		groups[inspect.FailureKey{Source: g.Source, Reason: g.Reason}]++
	}
	for _, g := range sum.Sorted() {
		f := Failure{g.Source, enumName(g.Reason, inspect.ReasonNames()), g.Explanation, g.Other, inspect.NoCause, g.Messages, fromMillis(g.LastAt)}
		if f.Reason != "" {
			f.Cause = f.Reason
		}
		if !g.Other && (g.Explanation != "" || groups[g.FailureKey] > 1) {
			f.Cause = strings.TrimSpace(f.Cause + ": " + g.Explanation)
		}
		list.Failures = append(list.Failures, f)
	}
	return http.StatusOK, list, nil
}
