package sns

import (
	"cmp"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// ListCount is the position of a page in its list, as in the other lists of the admin API.
type ListCount struct {
	Total    int    `json:"total"`
	Offset   int    `json:"offset"`            // entries before the page
	Previous string `json:"previous,omitzero"` // the value of "after" for the previous page, unless that is the first
}

// listing searches, sorts and divides a list of the admin API.
type listing[T any] struct {
	search, sort, after string
	reverse             bool
	limit               int
	entries             []listEntry[T]
}

type listEntry[T any] struct {
	cursor string // unique, and in the order of the list
	item   T
}

// newListing parses the parameters search, sort, reverse, after and limit. Without sort, the order is by name.
func newListing[T any](r *http.Request, orders ...string) (*listing[T], error) {
	q := r.URL.Query()
	l := &listing[T]{search: strings.ToLower(q.Get("search")), sort: q.Get("sort"), after: q.Get("after")}
	l.reverse = q.Get("reverse") == "true"
	l.limit, _ = strconv.Atoi(cmp.Or(q.Get("limit"), strconv.Itoa(pageSize)))
	switch {
	case l.limit < 1 || l.limit > pageSize:
		return nil, invalid("limit must be a number from 1 to %d", pageSize)
	case l.sort != "" && !slices.Contains(orders, l.sort):
		return nil, invalid("invalid sort %.100q: use one of %s", l.sort, strings.Join(orders, ", "))
	}
	return l, nil
}

// add offers an item. If numbers has the requested order, the highest comes first. The search looks at texts.
func (l *listing[T]) add(item T, name string, numbers map[string]int64, texts ...string) {
	contains := func(s string) bool { return strings.Contains(strings.ToLower(s), l.search) }
	if !slices.ContainsFunc(texts, contains) {
		return
	}
	if n, ok := numbers[l.sort]; ok {
		name = fmt.Sprintf("%019d:%s", math.MaxInt64-n, name)
	}
	l.entries = append(l.entries, listEntry[T]{name, item})
}

// page returns the requested entries, and whether more follow.
func (l *listing[T]) page() (entries []listEntry[T], more bool, count ListCount) {
	compare := func(e listEntry[T], cursor string) int {
		if l.reverse {
			return strings.Compare(cursor, e.cursor)
		}
		return strings.Compare(e.cursor, cursor)
	}
	slices.SortFunc(l.entries, func(a, b listEntry[T]) int { return compare(a, b.cursor) })
	count.Total = len(l.entries)
	if l.after != "" {
		var found bool
		if count.Offset, found = slices.BinarySearchFunc(l.entries, l.after, compare); found {
			count.Offset++
		}
	}
	if count.Offset > l.limit {
		count.Previous = l.entries[count.Offset-l.limit-1].cursor
	}
	end := min(count.Offset+l.limit, count.Total)
	return l.entries[count.Offset:end], end < count.Total, count
}
