package admin

import (
	"cmp"
	"fmt"
	"net/http"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// queryHistory reports whether a request concerns the history of its queue. It refuses an empty value, as from an unset
// shell variable, with which a purge would delete the queue's messages.
func queryHistory(r *http.Request) (bool, error) {
	if query := r.URL.Query(); query.Has("history") && query.Get("history") == "" {
		return false, fmt.Errorf("%w: history needs the value true or false", errBadRequest)
	}
	history, err := queryFlag(r, "history")
	if history {
		auditHistory(r)
	}
	return history, err
}

// search runs the step of a search that a request's query parameters describe. It also returns its nextCursor.
func (a *backend) search(r *http.Request, defaultLimit, maxLimit int) (page core.SearchPage, next string, err error) {
	var o core.SearchOptions
	if o.Limit, err = queryInt(r, "limit", defaultLimit, maxLimit); err != nil {
		return page, "", err
	}
	if o.Reverse, err = queryFlag(r, "reverse"); err != nil {
		return page, "", err
	}
	if o.History, err = queryHistory(r); err != nil {
		return page, "", err
	}
	if cursor := r.URL.Query().Get("after"); o.Reverse {
		o.Before, err = parseReverseCursor(cursor)
	} else {
		o.After, err = parseCursor(cursor)
	}
	if err != nil {
		return page, "", err
	}
	f, err := adminapi.ParseFilter(r.URL.Query())
	if err != nil {
		return page, "", fmt.Errorf("%w: %w", errBadRequest, err)
	}
	o.Filter = f.Core()
	page, err = a.client.Search(r.Context(), r.PathValue("queue"), o)
	if err == nil {
		err = callerOf(r).memory.reservePage(core.PeekedBytes(page.Messages))
	}
	if err != nil {
		return core.SearchPage{}, "", err
	}
	return page, nextCursor(&page), nil
}

// nextCursor returns the cursor of the step after page, or "" at the end of the queue.
func nextCursor(page *core.SearchPage) string {
	if !page.More {
		return ""
	}
	if page.Before == nil {
		return formatCursor(page.Next)
	}
	var parts []string
	for _, p := range page.Before {
		parts = append(parts, formatCursor(p))
	}
	return reversePrefix + strings.Join(parts, ".")
}

// reversePrefix starts the cursor of a reverse search. The cursors of the partitions follow, separated by dots.
const reversePrefix = "r."

func parseReverseCursor(s string) (pos core.ReversePos, _ error) {
	if s == "" {
		return nil, nil
	}
	parts, ok := strings.CutPrefix(s, reversePrefix)
	if !ok {
		return nil, fmt.Errorf("%w: the parameter \"after\" must be a cursor from a previous response in reverse order",
			errBadRequest)
	}
	for part := range strings.FieldsFuncSeq(parts, func(r rune) bool { return r == '.' }) {
		p, err := parseCursor(part)
		if err != nil {
			return nil, err
		}
		pos = append(pos, p)
	}
	return pos, nil
}

func (a *backend) peek(r *http.Request) (adminapi.MessageList, error) {
	page, next, err := a.search(r, 10, maxMessages)
	list := adminapi.MessageList{
		Messages: make([]adminapi.Message, len(page.Messages)),
		Examined: page.Examined,
		Damaged:  page.Damaged,
		Next:     next,
		AsOf:     adminapi.Time(a.engine.Now()),
	}
	for i := range page.Messages {
		list.Messages[i] = a.peekedMessage(&page.Messages[i])
	}
	return list, err
}

// listFailures runs one step of a search that counts all messages.
func (s *Server) listFailures(a *backend, r *http.Request) (adminapi.FailureList, error) {
	after, err := parseCursor(r.URL.Query().Get("after"))
	if err != nil {
		return adminapi.FailureList{}, err
	}
	page, err := a.client.Search(r.Context(), r.PathValue("queue"), core.SearchOptions{After: after, Count: true})
	list := adminapi.FailureList{
		Messages: page.Matched,
		Examined: page.Examined,
		Damaged:  page.Damaged,
		Next:     nextCursor(&page),
	}
	isMonitor := !s.revealContent(r)
	groups := inspect.Failures{}
	for _, g := range page.Failures {
		if isMonitor {
			g.Explanation = ""
		}
		groups.Add(g)
	}
	for _, g := range groups.Sorted() {
		reason := enumName(g.Reason, inspect.ReasonNames())
		cause := cmp.Or(reason, inspect.NoCause)
		if reason != "" && !isMonitor {
			cause = strings.TrimSpace(reason + ": " + g.Explanation)
		}
		list.Failures = append(list.Failures, adminapi.Failure{
			Source:      g.Source,
			Reason:      reason,
			Explanation: g.Explanation,
			Cause:       cause,
			Messages:    g.Messages,
			Last:        fromMillis(g.LastAt),
		})
	}
	return list, err
}
