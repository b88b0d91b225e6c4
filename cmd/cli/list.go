package cli

import (
	"context"
	"net/url"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// listFlags holds the flags that search, sort and shorten a list.
type listFlags struct {
	search, sort string
	reverse      bool
	count        int
}

// addListFlags adds those flags. The arguments describe, for the help, what is searched and the available orders.
func addListFlags(cmd *cobra.Command, searched, orders string) *listFlags {
	l := new(listFlags)
	f := cmd.Flags()
	f.StringVar(&l.search, "search", "", "list only entries whose "+searched+" contains `TEXT`, ignoring case")
	f.StringVar(&l.sort, "sort", "", "sort by `KEY`: "+orders)
	f.BoolVar(&l.reverse, "reverse", false, "reverse the order")
	f.IntVar(&l.count, "count", 0, "list only the first `N` entries")
	return l
}

// fetchList reads the pages of a list, which have the type P. The entries function returns the entries of a page and the
// next cursor. The id function identifies an entry, because one whose counts change can appear on two pages.
func fetchList[P, T any](ctx context.Context, c *client, op adminapi.Operation[adminapi.None, P], l *listFlags,
	entries func(*P) ([]T, string), id func(T) string,
) ([]T, error) {
	const pageSize = 1000
	if l.count < 0 {
		return nil, failf(exitUsage, "--count must not be negative")
	}
	query := url.Values{}
	for name, value := range map[string]string{"search": l.search, "sort": strings.ReplaceAll(l.sort, "-", "_")} {
		if value != "" {
			query.Set(name, value)
		}
	}
	query.Set("reverse", strconv.FormatBool(l.reverse))
	query.Set("limit", strconv.Itoa(pageSize))
	all := []T{}
	seen := map[string]bool{}
	for {
		if l.count > 0 {
			query.Set("limit", strconv.Itoa(min(pageSize, l.count-len(all))))
		}
		var page P
		if err := call(ctx, c, withQuery(op, query), nil, &page); err != nil {
			return nil, err
		}
		some, next := entries(&page)
		for _, entry := range some {
			if key := id(entry); !seen[key] {
				all = append(all, entry)
				seen[key] = true
			}
		}
		enough := l.count > 0 && len(all) >= l.count
		if next == "" || enough {
			return all, nil
		}
		query.Set("after", next)
	}
}
