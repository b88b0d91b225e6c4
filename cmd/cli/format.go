package cli

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// dash returns s, or "-" for an empty table cell.
func dash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// partialCounts explains adminapi.Stats.Partial.
const partialCounts = "incomplete, because a shard is unreachable; see 'broker shard ls'"

func count(n int64) string { return strconv.FormatInt(n, 10) }

// atLeast marks a partial figure as a lower bound. A lower bound of zero says nothing, so it becomes a dash.
func atLeast(partial bool, figure string) string {
	if !partial {
		return figure
	}
	if !strings.ContainsAny(figure, "123456789") {
		return "-"
	}
	return figure + "+"
}

// age formats the time since t, or returns "-" if t is zero.
func age(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return max(0, time.Since(t)).Truncate(time.Second).String()
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// bytesText formats an approximate size, such as 1.5MiB, in a form that configs.ParseSize accepts.
func bytesText(n int64) string {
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

// messagesText formats a number of messages, which is a lower bound if partial is set.
func messagesText(n int64, partial bool) string {
	switch {
	case partial:
		return fmt.Sprintf("at least %d messages", n)
	case n == 1:
		return "1 message"
	}
	return fmt.Sprintf("%d messages", n)
}
