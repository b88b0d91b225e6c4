package configs

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// shortWord is the length of the longest word that counts as short. Nearest tolerates only one typo in a short word,
// because two edits can easily turn it into an unrelated word.
const shortWord = 4

var addressName = regexp.MustCompile(`(?i)([._-])(port|host|bind|addr|address)$`)

// Nearest suggests a correction for the misspelled word s. It returns the closest candidate, or "" if none is close.
//
// It tolerates one typo per three bytes of s. Two more rules apply if s is longer than four bytes:
//   - One extra typo is tolerated.
//   - If no candidate is close but exactly one starts with s, that one is returned.
//
// For a name such as mqtt.port, it suggests mqtt.listen.
func Nearest(s string, words []string) string {
	for _, name := range []string{s, addressName.ReplaceAllString(s, "${1}listen")} {
		if i := slices.IndexFunc(words, func(w string) bool { return strings.EqualFold(w, name) }); i >= 0 {
			return words[i]
		}
	}
	best := ""
	bestAt := max(1, len(s)/3)
	if len(s) > shortWord {
		bestAt++
	}
	for _, w := range words {
		if d := distance(strings.ToLower(s), strings.ToLower(w)); d <= bestAt && (best == "" || d < bestAt) {
			best = w
			bestAt = d
		}
	}
	if best == "" && len(s) > shortWord {
		return completed(s, words)
	}
	return best
}

// completed expands an abbreviation. It returns the only word that starts with s, or "" if there are none or several.
func completed(s string, words []string) string {
	found := ""
	for _, w := range words {
		switch {
		case !strings.HasPrefix(strings.ToLower(w), strings.ToLower(s)):
		case found != "":
			return ""
		default:
			found = w
		}
	}
	return found
}

// didYouMean returns an error suffix such as "; did you mean delay?". It returns "" if none of the words is close to s.
func didYouMean(s string, words []string) string {
	if w := Nearest(s, words); w != "" {
		return fmt.Sprintf("; did you mean %s?", w)
	}
	return ""
}

// distance returns the edit distance between two strings. An edit inserts, deletes or replaces one byte, or swaps two
// adjacent bytes.
func distance(a, b string) int {
	var before []int
	last := make([]int, len(b)+1)
	for j := range last {
		last[j] = j
	}
	for i := range len(a) {
		row := make([]int, len(b)+1)
		row[0] = i + 1
		for j := range len(b) {
			cost := 1
			if a[i] == b[j] {
				cost = 0
			}
			row[j+1] = min(last[j+1]+1, row[j]+1, last[j]+cost)
			if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				row[j+1] = min(row[j+1], before[j-1]+1)
			}
		}
		before = last
		last = row
	}
	return last[len(b)]
}
