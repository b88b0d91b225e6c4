package match

import (
	"fmt"
	"slices"
	"strings"
)

// Users meet three wildcard syntaxes. Text in the wrong one is usually valid, but matches only itself. The functions in
// this file detect that mistake, and return an error that shows the right syntax.

// CheckFilterSyntax returns an error if a topic filter is invalid, or has the wildcards of a dotted name or of [Glob].
func CheckFilterSyntax(filter string) error {
	valid := CheckFilter(filter) == nil
	foreignWildcard := func(level string) bool { return level == ">" || strings.HasSuffix(level, "*") }
	if valid && !slices.ContainsFunc(splitAny(filter), foreignWildcard) {
		return nil
	}
	problem := "is not a valid topic filter"
	example := respell(filter, "/", "+", "#")
	if valid {
		problem = "has wildcards that match only themselves"
	}
	if example == filter || CheckFilter(example) != nil {
		example = "devices/+/up or sensors/#"
	}
	return fmt.Errorf("%.100q %s: separate levels with / and use the wildcards + and # as whole levels, as in %.100s",
		filter, problem, example)
}

// CheckDottedSyntax returns an error if a dotted name has the wildcards of a topic filter or of [Glob].
func CheckDottedSyntax(name string) error {
	for level := range strings.SplitSeq(name, ".") {
		if level != "*" && level != ">" && (strings.HasSuffix(level, "*") || hasLevel(level, "+", "#", "*", ">")) {
			return fmt.Errorf("%.100q has wildcards that match only themselves: "+
				"separate levels with dots and use * and > as whole levels, as in %.100s",
				name, respell(name, ".", "*", ">"))
		}
	}
	return nil
}

// CheckGlobSyntax returns an error if a pattern for [Glob] has the wildcards of a topic filter or of a dotted name.
func CheckGlobSyntax(pattern string) error {
	if hasLevel(pattern, "+", "#", ">") {
		return fmt.Errorf("%.100q is not a valid queue pattern: "+
			"the only wildcard is *, which matches any text, as in %.100s",
			pattern, strings.NewReplacer("+", "*", "#", "*", ">", "*").Replace(pattern))
	}
	return nil
}

// splitAny splits text into levels at both separators.
func splitAny(text string) []string { return strings.Split(strings.ReplaceAll(text, ".", "/"), "/") }

func hasLevel(text string, levels ...string) bool {
	return slices.ContainsFunc(splitAny(text), func(level string) bool { return slices.Contains(levels, level) })
}

// respell rewrites text of any syntax with the given separator, and the given wildcards for one level and for the rest.
func respell(text, separator, one, rest string) string {
	levels := splitAny(strings.TrimPrefix(strings.TrimPrefix(text, "/topic/"), "topic://"))
	for i, level := range levels {
		if level == "#" || level == ">" {
			levels[i] = rest
		} else if level == "+" || strings.HasSuffix(level, "*") {
			levels[i] = one
		}
	}
	return strings.Join(levels, separator)
}
