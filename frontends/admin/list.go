package admin

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// scanPage is how many names or bindings a list reads from the core at a time while it searches or sorts.
const scanPage = 5000

// listKey is an item's position in a list. A higher score comes first, and the text orders equal scores.
type listKey struct {
	score float64
	text  string // unique within the list
}

// pager selects one page of a searched and sorted list. It holds at most one more item than the page, whatever the
// length of the list.
type pager[T any] struct {
	limit   int
	search  string // in lower case
	sort    string
	reverse bool
	// defaultOrder is true if the list is not sorted by request. The caller then offers each source's items in their
	// default order, and can start at after.text.
	defaultOrder bool
	after        listKey
	keys         []listKey
	items        []T
	more         bool // a source has left out items that belong on later pages
}

// newPager parses the parameters limit, after, search, sort and reverse. The first of the orders is the default.
func newPager[T any](r *http.Request, maxLimit int, orders ...string) (p *pager[T], err error) {
	q := r.URL.Query()
	p = &pager[T]{
		search: strings.ToLower(q.Get("search")),
		sort:   cmp.Or(q.Get("sort"), orders[0]),
		after:  listKey{text: q.Get("after")},
	}
	if p.limit, err = queryInt(r, "limit", 100, maxLimit); err != nil {
		return nil, err
	}
	if p.reverse, err = queryFlag(r, "reverse"); err != nil {
		return nil, err
	}
	if !slices.Contains(orders, p.sort) {
		return nil, fmt.Errorf("%w: invalid sort %.100q: use one of %s",
			errBadRequest, p.sort, strings.Join(orders, ", "))
	}
	if p.defaultOrder = p.sort == orders[0] && !p.reverse; !p.defaultOrder && p.after.text != "" {
		score, text, _ := strings.Cut(p.after.text, ":")
		if p.after.score, err = strconv.ParseFloat(score, 64); err != nil || text == "" {
			return nil, fmt.Errorf("%w: the parameter \"after\" must be a cursor from a response with the same order",
				errBadRequest)
		}
		p.after.text = text
	}
	return p, nil
}

// queryFlag parses a Boolean query parameter, which is false if it is absent.
func queryFlag(r *http.Request, name string) (bool, error) {
	value, err := strconv.ParseBool(cmp.Or(r.URL.Query().Get(name), "false"))
	if err != nil {
		return false, fmt.Errorf("%w: %s must be true or false", errBadRequest, name)
	}
	return value, nil
}

// start returns the cursor after which the caller must read its source.
func (p *pager[T]) start() string {
	if p.defaultOrder {
		return p.after.text
	}
	return ""
}

// matches reports whether one of the texts contains the search text, ignoring case.
func (p *pager[T]) matches(texts ...string) bool {
	return p.search == "" ||
		slices.ContainsFunc(texts, func(s string) bool { return strings.Contains(strings.ToLower(s), p.search) })
}

func (p *pager[T]) compare(a, b listKey) int {
	if p.reverse {
		a, b = b, a
	}
	return cmp.Or(cmp.Compare(b.score, a.score), strings.Compare(a.text, b.text))
}

// add offers an item, and reports whether later items of the same source can still change the page.
func (p *pager[T]) add(key listKey, item T) (more bool) {
	if p.after.text != "" && p.compare(key, p.after) <= 0 {
		return true
	}
	i, _ := slices.BinarySearchFunc(p.keys, key, p.compare)
	if n := min(len(p.keys), p.limit); i <= p.limit {
		p.keys = slices.Insert(p.keys[:n], i, key)
		p.items = slices.Insert(p.items[:n], i, item)
	}
	return !p.defaultOrder || i < p.limit
}

// page returns the items, and the cursor of the next page if there is one.
func (p *pager[T]) page() (items []T, next string) {
	n := min(len(p.items), p.limit)
	lastPage := n == len(p.items) && !p.more
	if n == 0 || lastPage {
		return p.items, ""
	}
	next = p.keys[n-1].text
	if !p.defaultOrder {
		next = strconv.FormatFloat(p.keys[n-1].score, 'f', -1, 64) + ":" + next
	}
	return p.items[:n], next
}
