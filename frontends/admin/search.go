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

// parseSearch returns the options in the query parameters of a search, except for its cursor.
func parseSearch(r *http.Request, defaultLimit, maxLimit int) (o core.SearchOptions, err error) {
	if o.Limit, err = queryInt(r, "limit", defaultLimit, maxLimit); err != nil {
		return o, err
	}
	if o.Reverse, err = queryFlag(r, "reverse"); err != nil {
		return o, err
	}
	if o.History, err = queryHistory(r); err != nil {
		return o, err
	}
	f, err := adminapi.ParseFilter(r.URL.Query())
	if err != nil {
		return o, fmt.Errorf("%w: %w", errBadRequest, err)
	}
	o.Filter = f.Core()
	return o, nil
}

// search runs the step of a search that starts at a request's cursor. It also returns its nextCursor.
func (a *backend) search(r *http.Request, o core.SearchOptions) (page core.SearchPage, next string, err error) {
	if cursor := r.URL.Query().Get("after"); o.Reverse {
		o.Before, err = parseReverseCursor(cursor)
	} else {
		o.After, err = parseCursor(cursor)
	}
	if err != nil {
		return page, "", err
	}
	page, err = a.client.Search(r.Context(), r.PathValue("queue"), o)
	if err == nil {
		err = callerOf(r).memory.reservePage(core.PeekedBytes(page.Messages))
	}
	if err != nil {
		return core.SearchPage{}, "", err
	}
	return page, nextCursor(&page), nil
}

// exportCursor is the format of a core.ExportPos.
const exportCursor = "s.%x.%x"

// exportHistory is like search, but visits the entries of a history in the order in which their messages were sent.
func (a *backend) exportHistory(r *http.Request, o core.SearchOptions) (page core.SearchPage, next string, err error) {
	var pos core.ExportPos
	if cursor := r.URL.Query().Get("after"); cursor != "" {
		_, err := fmt.Sscanf(cursor, exportCursor, &pos.Next, &pos.Last)
		if err != nil || fmt.Sprintf(exportCursor, uint64(pos.Next), uint64(pos.Last)) != cursor {
			return page, "", fmt.Errorf("%w: the parameter \"after\" must be a cursor from an export of a history", errBadRequest)
		}
	}
	page, pos, err = a.client.ExportHistory(r.Context(), r.PathValue("queue"), o.Filter, pos, o.Limit)
	if err == nil {
		err = callerOf(r).memory.reservePage(core.PeekedBytes(page.Messages))
	}
	if page.More {
		next = fmt.Sprintf(exportCursor, uint64(pos.Next), uint64(pos.Last))
	}
	return page, next, err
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
	o, err := parseSearch(r, 10, maxMessages)
	if err != nil {
		return adminapi.MessageList{}, err
	}
	page, next, err := a.search(r, o)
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
