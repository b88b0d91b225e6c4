package command

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Dash returns s, or "-" for an empty table cell.
func Dash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// PartialCounts explains adminapi.Stats.Partial.
const PartialCounts = "incomplete, because a shard is unreachable; see 'broker shard ls'"

// Count formats n for a table cell.
func Count(n int64) string { return strconv.FormatInt(n, 10) }

// AtLeast marks a partial figure as a lower bound. A lower bound of zero says nothing, so it becomes a dash.
func AtLeast(partial bool, figure string) string {
	if !partial {
		return figure
	}
	if !strings.ContainsAny(figure, "123456789") {
		return "-"
	}
	return figure + "+"
}

// Age formats the time since t, or returns "-" if t is zero.
func Age(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return max(0, time.Since(t)).Truncate(time.Second).String()
}

// SortedKeys returns the keys of m in ascending order.
func SortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// BytesText formats an approximate size, such as 1.5MiB, in a form that configs.ParseSize accepts.
func BytesText(n int64) string {
	const units = "KMGT"
	if n < 1024 {
		return fmt.Sprint(n)
	}
	v := float64(n) / 1024
	i := 0
	for v >= 1024 && i < len(units)-1 {
		v = v / 1024
		i = i + 1
	}
	return fmt.Sprintf("%.1f%ciB", v, units[i])
}

// MessagesText formats a number of messages, which is a lower bound if partial is set.
func MessagesText(n int64, partial bool) string {
	switch {
	case partial:
		return fmt.Sprintf("at least %d messages", n)
	case n == 1:
		return "1 message"
	}
	return fmt.Sprintf("%d messages", n)
}
