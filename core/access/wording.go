package access

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/broker/internal/printable"
)

// A name extends to the end of its line and has no quoting. These patterns find text that its author probably did not
// mean as part of the name.
var (
	commentPattern = regexp.MustCompile(`\s(#(\D|$)|//|/\*|;|--\s)|;(\s|$)`) // "Sensor #5" is a name
	quotesPattern  = regexp.MustCompile("^[\"`“„«]|^['‘].*['’]|^\\S*[\"`”»]$")
	accessPattern  = regexp.MustCompile(`^(?i:read|write|readwrite|manage|all|deny)\p{Zs}`)
	remarkPattern  = regexp.MustCompile(`#\s|\s#\d+\s`) // a user or group can be named "C# developers"
)

// properNamePattern matches a single name with a comma, such as "Doe, John" or "Example, Inc.".
var properNamePattern = regexp.MustCompile(`^\p{Lu}[^,]*, \p{Lu}[^,]*$`)

var (
	errComment  = errors.New("the rest of the line is part of the name; put each comment or rule on its own line")
	errUserList = errors.New("the comma is part of the name; put several users in a group")
)

// CheckName returns an error if a person would not read all of a name as that name, for example because it ends with a
// comment. The error does not quote the name.
func CheckName(name string) error {
	switch invisible := printable.Invisible(name); {
	case !utf8.ValidString(name):
		return errors.New("the name is not valid UTF-8")
	case invisible != "":
		return fmt.Errorf("%s is part of the name; remove it, or write a plain space", invisible)
	case commentPattern.MatchString(name):
		return errComment
	case quotesPattern.MatchString(name):
		return errors.New("the quotes are part of the name; remove them")
	}
	return nil
}

// misreading returns an error if the rule does not mean what it appears to mean.
func (u *rule) misreading() error {
	if err := CheckName(u.pattern); err != nil {
		return err
	}
	if accessPattern.MatchString(u.pattern) {
		return errors.New("a permission is part of the name; write one permission, followed by a plain space")
	}
	if strings.Contains(u.pattern, "${") {
		return errors.New("variables are not expanded; write the name, or %u for the user name")
	}
	if u.queue && remarkPattern.MatchString(u.pattern) {
		return errComment
	}
	if u.queue && strings.Contains(u.pattern, ",") {
		return errors.New("the comma is part of the name; write a rule for each queue, or * in place of the comma")
	}
	if u.queue && u.deny && strings.ContainsFunc(u.pattern, unicode.IsSpace) {
		return errors.New("the words form one name; write a rule for each queue, or * in place of the space")
	}
	return nil
}

// checkWording refuses a line of an ACL file that does not mean what it appears to mean. Mosquitto allows any text in a
// topic, so a topic rule is refused only for an invisible character, and [Section.Warnings] reports the rest.
func checkWording(line string) error {
	var err error
	kind, rest := cutLine(line)
	switch invisible := invisibleIn(line); {
	case invisible != "":
		err = fmt.Errorf("the line has %s; remove it, or write a plain space", invisible)
	case strings.HasPrefix(kind, "#"): // a comment may have any encoding
	case !utf8.ValidString(line):
		err = errors.New("the line is not valid UTF-8")
	case kind == "member" && isList(rest):
		err = errors.New("the comma is part of the name; give each member separately")
	case kind == "user" && isList(rest) && !properNamePattern.MatchString(rest):
		err = errUserList
	case kind == "user", kind == "group", kind == "member":
		err = CheckName(rest)
	case kind == "queue", kind == "topic", kind == "pattern":
		if u, invalid := parseRule(kind, rest); invalid != nil {
			err = CheckName(rest)
		} else if u.queue {
			err = u.misreading()
		}
	}
	if err != nil {
		return fmt.Errorf("%.100q: %w", line, err)
	}
	return nil
}

// lineBreaks are the characters other than LF that some editors show as the end of a line.
const lineBreaks = "\r\v\f\u0085\u2028\u2029"

// invisibleIn describes an invisible character that changes the meaning of a line, or returns "". White space around a
// name does not, because the parser drops it.
func invisibleIn(line string) string {
	kind, rest := cutLine(line)
	if strings.HasPrefix(kind, "#") {
		if i := strings.IndexAny(line, lineBreaks); i >= 0 { // the comment would swallow the next rule
			return printable.Invisible(line[i:])
		}
		return ""
	}
	if u, err := parseRule(kind, rest); err == nil {
		rest = u.pattern
	}
	return printable.Invisible(kind + " " + rest)
}

// isList reports whether a user name has a comma, but is not the subject of a certificate, such as CN=ann,O=example.
func isList(name string) bool { return strings.Contains(name, ",") && !strings.Contains(name, "=") }

// CheckChange is like [Section.Check], but also refuses what [Split] refuses in a file, unless old has it too. The old
// section is nil if there is none.
func (s *Section) CheckChange(name string, old *Section) error {
	known := map[string]bool{}
	if old != nil {
		for _, line := range old.asLines(name) {
			known[line] = true
		}
	}
	for _, line := range s.asLines(name) {
		if err := checkWording(line); err != nil && !known[line] {
			return err
		}
	}
	return s.Check(name)
}

// asLines returns the section's name, rules and members as the lines of a file.
func (s *Section) asLines(name string) []string {
	lines := slices.Concat([]string{strings.Replace(name, ":", " ", 1)}, s.Rules)
	for _, member := range s.Members {
		lines = append(lines, "member "+member)
	}
	return lines
}

// Warnings describes the valid lines of the named section that may not do what their author meant.
func (s *Section) Warnings(name string) (warnings []string) {
	for _, line := range s.asLines(name) {
		if problem := doubt(line); problem != "" {
			warnings = append(warnings, fmt.Sprintf("the permissions of %s: %.100q: %s", name, line, problem))
		}
	}
	return warnings
}

// doubt explains why a line may not do what its author meant, or returns "".
func doubt(line string) string {
	kind, rest := cutLine(line)
	if kind == "user" && isList(rest) {
		return errUserList.Error()
	}
	u, err := parseRule(kind, rest)
	if err != nil {
		return ""
	}
	hasPlaceholder := strings.Contains(u.pattern, "%u") || strings.Contains(u.pattern, "%c")
	switch err := u.misreading(); {
	case err != nil:
		return err.Error()
	case kind == "pattern" && !hasPlaceholder:
		return "the pattern has no %u or %c, so it is the same for all clients"
	case kind == "topic" && hasPlaceholder:
		return "%u and %c are replaced only in pattern and queue rules"
	case u.queue && strings.Contains(u.pattern, " "):
		return "the words form one name; write a rule for each queue"
	}
	return ""
}
