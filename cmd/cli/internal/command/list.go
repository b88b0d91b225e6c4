package command

import (
	"context"
	"net/url"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// ListFlags holds the flags that search, sort and shorten a list.
type ListFlags struct {
	Search, Sort string
	reverse      bool
	Count        int
}

// AddListFlags adds those flags. The arguments describe, for the help, what is searched and the available orders.
func AddListFlags(cmd *cobra.Command, searched, orders string) *ListFlags {
	l := new(ListFlags)
	f := cmd.Flags()
	f.StringVar(&l.Search, "search", "", "list only entries whose "+searched+" contains `TEXT`, ignoring case")
	f.StringVar(&l.Sort, "sort", "", "sort by `KEY`: "+orders)
	f.BoolVar(&l.reverse, "reverse", false, "reverse the order")
	f.IntVar(&l.Count, "count", 0, "list only the first `N` entries")
	return l
}

// FetchList reads the pages of a list, which have the type P. The entries function returns the entries of a page and the
// next cursor. The id function identifies an entry, because one whose counts change can appear on two pages.
func FetchList[P, T any](ctx context.Context, c *Client, op adminapi.Operation[adminapi.None, P], l *ListFlags,
	entries func(*P) ([]T, string), id func(T) string,
) ([]T, error) {
	const pageSize = 1000
	if l.Count < 0 {
		return nil, Failf(ExitUsage, "--count must not be negative")
	}
	query := url.Values{}
	for name, value := range map[string]string{"search": l.Search, "sort": strings.ReplaceAll(l.Sort, "-", "_")} {
		if value != "" {
			query.Set(name, value)
		}
	}
	query.Set("reverse", strconv.FormatBool(l.reverse))
	query.Set("limit", strconv.Itoa(pageSize))
	all := []T{}
	seen := map[string]bool{}
	for {
		if l.Count > 0 {
			query.Set("limit", strconv.Itoa(min(pageSize, l.Count-len(all))))
		}
		var page P
		if err := Call(ctx, c, WithQuery(op, query), nil, &page); err != nil {
			return nil, err
		}
		some, next := entries(&page)
		for _, entry := range some {
			if key := id(entry); !seen[key] {
				all = append(all, entry)
				seen[key] = true
			}
		}
		enough := l.Count > 0 && len(all) >= l.Count
		if next == "" || enough {
			return all, nil
		}
		query.Set("after", next)
	}
}
