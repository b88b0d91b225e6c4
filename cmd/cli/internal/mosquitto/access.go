package mosquitto

import (
	"slices"
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/textfile"
)

// convertAccess sets the password and ACL files, which all listeners share.
func (c *converter) convertAccess(open []*listener) {
	withPasswords := slices.DeleteFunc(slices.Clone(open), func(l *listener) bool { return l.certificateLogin })
	c.setFile(c.sharedFile(withPasswords, func(l *listener) directive { return l.passwords }), "users_file")
	acl := c.sharedFile(open, func(l *listener) directive { return l.acl })
	c.setFile(acl, "acl_file")

	checker := aclChecker{path: acl.value}
	for _, l := range open {
		checker.anyName = checker.anyName || l.takesAnyName()
		if !l.nameAsClientID {
			continue
		}
		checker.nameAsClientID = true
		d := l.get("use_username_as_clientid")
		if l.takesAnyName() {
			c.refuse(d, "LeaseMQ cannot require user names without checking them; add password_file")
		} else {
			c.note(d, notes.NotSupported, "clients keep their own IDs, and a user can connect more than once")
		}
	}
	if acl.present() {
		text, _ := textfile.Read(acl.value, textfile.MaxBytes) // the node reports the error
		checker.check(&c.findings, string(text))
		c.out.Config.RestrictACL(checker.checkReloaded)
	}
}

// sharedFile returns the file that all listeners use. It refuses a listener with a different file or without one.
func (c *converter) sharedFile(listeners []*listener, fileOf func(*listener) directive) directive {
	var files []directive
	for _, l := range listeners {
		files = append(files, fileOf(l))
	}
	shared := c.sameFile(files)
	for _, l := range listeners {
		if shared.present() && !fileOf(l).present() {
			c.refuse(l.start, "LeaseMQ applies the %s of %s to all listeners; "+
				"add it to this one, or run a broker for each", shared.name, shared.position())
		}
	}
	return shared
}

// aclChecker refuses the lines of an ACL file that would have another effect here.
type aclChecker struct {
	path           string
	anyName        bool // some listener does not check user names
	nameAsClientID bool // some listener has use_username_as_clientid
}

// checkReloaded is the argument of configs.Config.RestrictACL.
func (k aclChecker) checkReloaded(path string, text []byte) error {
	var f findings
	if path == k.path { // otherwise, the operator has chosen a file in LeaseMQ's format
		k.check(&f, string(text))
	}
	return f.err()
}

func (k aclChecker) check(f *findings, text string) {
	for _, d := range parse(k.path, text) {
		if problem := k.problem(d); problem != "" {
			f.refuse(d, "%s", problem)
		}
	}
}

// problem returns why a line is refused, or "".
func (k aclChecker) problem(d directive) string {
	const extension = "Mosquitto has no such rule; to use LeaseMQ's own rules, put them in a copy, and pass it as --acl-file"
	inPattern := func(placeholder string) bool { return d.name == "pattern" && strings.Contains(d.value, placeholder) }
	switch {
	case d.name[0] == '#':
		return ""
	case printable.Invisible(d.name) != "":
		return "the line has " + printable.Invisible(d.name) + "; remove it"
	case !slices.Contains([]string{"user", "topic", "pattern"}, d.name):
		return extension
	case d.name != "user" && d.is("manage", "all") && d.word(1) != "":
		return extension
	case d.name == "user" && d.value == "*":
		return "* is an ordinary name on Mosquitto, but means everyone here; remove this line and its topic lines"
	case k.anyName && (d.name == "user" || inPattern("%u")):
		return "without a password file, any client can claim any user name; add password_file"
	case k.nameAsClientID && inPattern("%c"):
		return "clients choose their IDs here, despite use_username_as_clientid; write %u instead of %c"
	}
	if _, err := access.Split(strings.NewReader(d.name + " " + d.value)); err != nil {
		return strings.TrimPrefix(err.Error(), "line 1: ")
	}
	return ""
}
