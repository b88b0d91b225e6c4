package admin

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// scanPage is how many names or bindings a list reads from the core at a time while it searches or sorts.
const scanPage = 5000

// maxCountWork is how many items a list examines before it gives up an exact count. That takes tens of milliseconds,
// which a console can afford to repeat.
const maxCountWork = 20_000

// listKey is an item's position in a list. A higher score comes first, and the text orders equal scores.
type listKey struct {
	score float64
	text  string // unique within the list
}

// pager selects one page of a searched and sorted list. It holds at most one more item than the page, and as many
// earlier keys, whatever the length of the list.
type pager[T any] struct {
	limit   int
	search  string // in lower case
	sort    string
	reverse bool
	// defaultOrder is true if the list is not sorted by request. The caller then offers each source's items in their
	// default order, and can start at after.text.
	defaultOrder bool
	inOrder      bool // each source offers its items in the order of the list, so it can stop after the page
	after        listKey
	keys         []listKey
	items        []T
	more         bool // a source has left out items that belong on later pages

	count   *adminapi.ListCount // nil unless the request asks for it
	work    int                 // items examined so far
	earlier []listKey           // the last keys before the page, if count is set
}

// newPager parses the parameters limit, after, search, sort, reverse and count. The first of the orders is the default,
// and the default limit is a tenth of maxLimit.
func newPager[T any](r *http.Request, maxLimit int, orders ...string) (p *pager[T], err error) {
	q := r.URL.Query()
	p = &pager[T]{
		search: strings.ToLower(q.Get("search")),
		sort:   cmp.Or(q.Get("sort"), orders[0]),
		after:  listKey{text: q.Get("after")},
	}
	if p.limit, err = queryInt(r, "limit", maxLimit/10, maxLimit); err != nil {
		return nil, err
	}
	if p.reverse, err = queryFlag(r, "reverse"); err != nil {
		return nil, err
	}
	if !slices.Contains(orders, p.sort) {
		return nil, fmt.Errorf("%w: invalid sort %.100q: use one of %s",
			errBadRequest, p.sort, strings.Join(orders, ", "))
	}
	count, err := queryFlag(r, "count")
	if err != nil {
		return nil, err
	}
	if count {
		p.count = new(adminapi.ListCount)
	}
	p.defaultOrder = p.sort == orders[0] && !p.reverse
	p.inOrder = p.defaultOrder
	if !p.defaultOrder && p.after.text != "" {
		score, text, _ := strings.Cut(p.after.text, ":")
		if p.after.score, err = strconv.ParseFloat(score, 64); err != nil || text == "" {
			return nil, fmt.Errorf("%w: the parameter \"after\" must be a cursor from a response with the same order",
				errBadRequest)
		}
		p.after.text = text
	}
	return p, nil
}

// queryInt parses an integer query parameter, which must be between 1 and the given limit. It returns the fallback if
// the parameter is absent.
func queryInt(r *http.Request, name string, fallback, limit int) (int, error) {
	text := r.URL.Query().Get(name)
	if text == "" {
		return fallback, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > limit {
		return 0, fmt.Errorf("%w: %s must be a number from 1 to %d", errBadRequest, name, limit)
	}
	return n, nil
}

// queryFlag parses a Boolean query parameter, which is false if it is absent.
func queryFlag(r *http.Request, name string) (bool, error) {
	value, err := strconv.ParseBool(cmp.Or(r.URL.Query().Get(name), "false"))
	if err != nil {
		return false, fmt.Errorf("%w: %s must be true or false", errBadRequest, name)
	}
	return value, nil
}

// plain reports whether the page is simply the items that follow the cursor in the source.
func (p *pager[T]) plain() bool { return p.defaultOrder && p.search == "" && p.count == nil }

// start returns the cursor after which the caller must read its source.
func (p *pager[T]) start() string {
	if p.defaultOrder && p.count == nil {
		return p.after.text
	}
	return ""
}

// matches reports whether one of an item's texts contains the search text, ignoring case. The names of sessions have
// percent escapes, so it also tries each text without them.
func (p *pager[T]) matches(texts ...string) bool {
	p.work++
	contains := func(s string) bool { return strings.Contains(strings.ToLower(s), p.search) }
	return p.search == "" || slices.ContainsFunc(texts, func(s string) bool {
		unescaped, _ := url.PathUnescape(s)
		return contains(s) || unescaped != s && contains(unescaped)
	})
}

func (p *pager[T]) compare(a, b listKey) int {
	if p.reverse {
		a, b = b, a
	}
	return cmp.Or(cmp.Compare(b.score, a.score), strings.Compare(a.text, b.text))
}

// before reports whether a key belongs to an earlier page.
func (p *pager[T]) before(key listKey) bool {
	return p.after.text != "" && p.compare(key, p.after) <= 0
}

// add offers an item, and reports whether the caller should offer later items of the same source.
func (p *pager[T]) add(key listKey, item T) (more bool) {
	if p.count != nil {
		p.count.Total++
	}
	if p.before(key) {
		if p.count != nil {
			p.count.Offset++
			p.addEarlier(key)
		}
		return true
	}
	i, _ := slices.BinarySearchFunc(p.keys, key, p.compare)
	if n := min(len(p.keys), p.limit); i <= p.limit {
		p.keys = slices.Insert(p.keys[:n], i, key)
		p.items = slices.Insert(p.items[:n], i, item)
	}
	switch {
	case !p.inOrder || i < p.limit:
		return true
	case p.count == nil:
		return false
	}
	p.count.Partial = p.work >= maxCountWork
	return !p.count.Partial
}

// addEarlier keeps the keys of the previous page, and the one before them, which is that page's cursor.
func (p *pager[T]) addEarlier(key listKey) {
	i, _ := slices.BinarySearchFunc(p.earlier, key, p.compare)
	p.earlier = slices.Insert(p.earlier, i, key)
	if len(p.earlier) > p.limit {
		p.earlier = p.earlier[len(p.earlier)-p.limit-1:]
		p.count.Previous = p.cursor(p.earlier[0])
	}
}

func (p *pager[T]) cursor(key listKey) string {
	if p.defaultOrder {
		return key.text
	}
	return strconv.FormatFloat(key.score, 'f', -1, 64) + ":" + key.text
}

// page returns the items, the cursor of the next page if there is one, and the count if the request asks for it.
func (p *pager[T]) page() (items []T, next string, count *adminapi.ListCount) {
	n := min(len(p.items), p.limit)
	lastPage := n == len(p.items) && !p.more
	if n == 0 || lastPage {
		return p.items, "", p.count
	}
	return p.items[:n], p.cursor(p.keys[n-1]), p.count
}
