package activemq

import (
	"bytes"
	"crypto/rand"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/internal/textfile"
	"github.com/leasemq/broker/plugins/passwd"
)

const (
	anonymous = ""  // the user name of clients without credentials
	anyGroup  = "*" // in an authorizationEntry, matches every user who has a principal
)

// dualPlugin checks certificates on TLS connectors, and passwords on the others.
const dualPlugin = "jaasDualAuthenticationPlugin"

type user struct {
	position
	password string
	groups   []string
}

// logins holds the users of an authentication plugin.
type logins struct {
	plugin *element
	users  map[string]*user
}

func (l *logins) admitsAnonymous() bool { return l.users[anonymous] != nil }

// readLogins returns nil if there is no supported authentication plugin.
func readLogins(plugins *element) *logins {
	found := plugins.all("simpleAuthenticationPlugin", "jaasAuthenticationPlugin", dualPlugin)
	if len(found) == 0 {
		return nil
	}
	for _, extra := range found[1:] {
		extra.fail("%s is a second authentication plugin: keep only one, with only the users that both admit", extra.name)
		extra.skip()
	}
	l := &logins{plugin: found[0], users: map[string]*user{}}
	l.plugin.guarded = true
	if l.plugin.name == "simpleAuthenticationPlugin" {
		l.readSimple()
	} else {
		l.readJAAS()
	}
	return l
}

func (l *logins) add(name string, u *user) {
	if name == anonymous || name == "*" || strings.ContainsFunc(name, unicode.IsControl) {
		u.note(notes.NotSupported, "the user %q is left out, because the name is not allowed", name)
		return
	}
	l.users[name] = u
	if u.password == "" {
		u.note(notes.NotSupported, "the user %s is left out, because a password cannot be empty", name)
		delete(l.users, name)
	}
}

func (l *logins) admitAnonymous(group string) {
	l.users[anonymous] = &user{position: l.plugin.position, groups: []string{group, anyGroup}}
	l.plugin.note(notes.Changed,
		"anonymous clients have the permissions of the group %s but no user name, and must send no credentials", group)
}

func (l *logins) readSimple() {
	for _, e := range l.plugin.child("users").all("authenticationUser") {
		errs := len(e.doc.errs)
		name := e.get("username", "")
		u := &user{e.position, e.get("password", ""), splitList(e.get("groups", ""))}
		if len(u.groups) > 0 {
			u.groups = append(u.groups, anyGroup)
		}
		if len(e.doc.errs) == errs {
			l.add(name, u)
		}
	}
	l.plugin.ignore("anonymousUser")
	if group := l.plugin.get("anonymousGroup", "anonymous"); l.plugin.flag("anonymousAccessAllowed", false) {
		l.admitAnonymous(group)
	}
}

const jaasPackage = "org.apache.activemq.jaas."

func (l *logins) readJAAS() {
	doc := l.plugin.doc
	realm := l.plugin.get("configuration", "activemq-domain")
	l.plugin.ignore("discoverLoginConfig")
	l.plugin.ignore("sslConfiguration") // of dualPlugin, which is refused if there are TLS connectors
	path, data, err := doc.open(doc.dir, "${java.security.auth.login.config}")
	if err != nil {
		l.plugin.fail("jaasAuthenticationPlugin: %v; "+
			"copy the file there, or pass --property java.security.auth.login.config=FILE", err)
		return
	}
	if data, err = textfile.ReadAll(bytes.NewReader(data), textfile.MaxBytes); err != nil {
		l.plugin.fail("jaasAuthenticationPlugin: %s: %v", path, err)
		return
	}
	modules := parseRealm(position{doc, path, 1}, string(data), realm)
	if len(modules) == 0 {
		l.plugin.fail("jaasAuthenticationPlugin: %s has no valid configuration named %q", path, realm)
	}
	for i, m := range modules {
		m.ignore("debug")
		if m.flag("reload", false) {
			m.note(notes.Changed,
				`reload: the users and groups are copied once; change the new files, and run "broker reload"`)
		}
		last := i == len(modules)-1
		// Only alternatives can be converted. The last module decides alone, whatever its flag is.
		alternative := last || strings.EqualFold(m.text, "sufficient")
		repeated := slices.ContainsFunc(modules[:i], func(o *element) bool { return o.name == m.name })
		if !alternative || repeated {
			m.fail("%s: login modules can be combined only if they differ and are marked as sufficient", m.name)
		}
		switch m.name {
		case jaasPackage + "PropertiesLoginModule":
			l.readPropertiesModule(m)
		case jaasPackage + "GuestLoginModule":
			if !m.flag("credentialsInvalidate", false) && !last {
				m.fail("GuestLoginModule makes every user a guest: put it last, or set credentialsInvalidate=true")
			}
			m.ignore(jaasPackage + "guest.user")
			l.admitAnonymous(m.get(jaasPackage+"guest.group", "guests"))
		default:
			m.fail("%s, which jaasAuthenticationPlugin uses at %v, is not supported: see the plugins httpauth and jwt",
				m.name, l.plugin.position)
			m.skip()
		}
		m.reportUnused()
	}
}

var tokenPattern = regexp.MustCompile(`(?s)\s+|/\*.*?\*/|//[^\n]*|"[^"]*"|[{};=]|[^\s{};="]+`)

// parseRealm returns the login modules of one configuration in a login.config file, or nil if it is malformed. A module's
// name is its class, its text is its flag, and its attributes are its options.
func parseRealm(at position, text, realm string) (modules []*element) {
	var words []string
	var start position
	inRealm := false
	for _, token := range tokenPattern.FindAllString(text, -1) {
		at.line += strings.Count(token, "\n")
		switch {
		case strings.TrimSpace(token) == "", token == "=",
			strings.HasPrefix(token, "/*"), strings.HasPrefix(token, "//"):
		case token == "{":
			inRealm = slices.Equal(words, []string{realm})
			words = nil
		case token == "}" && inRealm && len(words) == 0:
			return modules
		case token == ";" && inRealm && len(words) > 0 && len(words)%2 == 0:
			m := &element{position: start, name: words[0], text: words[1], guarded: true}
			for option := range slices.Chunk(words[2:], 2) {
				m.attributes = append(m.attributes, &attribute{position: start, name: option[0], value: option[1]})
			}
			modules = append(modules, m)
			words = nil
		case token == ";", token == "}":
			if inRealm {
				return nil
			}
			words = nil
		default:
			if len(words) == 0 {
				start = at
			}
			words = append(words, strings.Trim(token, `"`))
		}
	}
	return nil
}

func (l *logins) readPropertiesModule(m *element) {
	decrypts := m.flag("decrypt", false)
	m.ignore("algorithm")
	read := func(kind string) map[string]string {
		baseDir := m.get("baseDir", filepath.Dir(m.file))
		values, err := m.doc.readProperties(baseDir, m.get(jaasPackage+"properties."+kind, kind))
		if err != nil {
			m.fail("PropertiesLoginModule: %v", err)
		}
		return values
	}
	for name, password := range read("user") {
		var err error
		if decrypts {
			password, err = m.doc.properties.decrypt(password)
		}
		if err != nil {
			m.fail("%v", err)
			continue
		}
		l.add(name, &user{m.position, password, []string{anyGroup}})
	}
	for group, members := range read("group") {
		for name := range strings.SplitSeq(members, ",") { // ActiveMQ does not trim these names
			if u := l.users[name]; u != nil && name != anonymous {
				u.groups = append(u.groups, group)
			} else if name != "" {
				m.note(notes.NotNeeded, "the member %q of the group %s: there is no user with exactly this name", name, group)
			}
		}
	}
}

// security writes the password file and the ACL.
func (c *converter) security(l *logins, authorization *element) {
	if l == nil {
		if authorization != nil {
			authorization.fail("authorizationPlugin needs the users of a simpleAuthenticationPlugin or " +
				"jaasAuthenticationPlugin")
			authorization.skip()
		}
		return
	}
	lines := []string{`# Manage these users with "broker user add --users-file".`}
	for _, name := range slices.Sorted(maps.Keys(l.users)) {
		if name == anonymous {
			continue
		}
		line, err := passwd.Line(name, l.users[name].password)
		if err != nil {
			l.users[name].note(notes.NotSupported, "the user %q is left out: %v", name, err)
			delete(l.users, name)
			continue
		}
		lines = append(lines, line)
	}
	c.set("users_file", c.addFile("users", strings.Join(lines, "\n")+"\n"))
	acl := c.bridgeRules(l)
	if authorization != nil {
		acl = convertACL(authorization, l.users, c.broker.child("destinations").listed(), c.virtual) + acl
	} else if acl != "" {
		acl = openACL + acl
	}
	if acl != "" {
		c.set("acl_file", c.addFile("acl", acl))
		l.plugin.note(notes.Changed, "with the file acl, one user's messages can fill only three quarters of the store")
	}

	// Without a token, every local user could bypass the login through the admin API.
	tokenFile := c.addFile("admin-token", rand.Text()+"\n")
	c.set("admin.tokens", []any{object("name", "admin-token", "role", "admin", "secret_file", tokenFile)})
	l.plugin.note(notes.Changed, "the console, the CLI and Jolokia need the token in the file admin-token; "+
		"to admit users, list them in admin.roles")
}

// openACL starts the ACL of a broker that needs one only for the rule "bridge".
const openACL = `# There was no authorizationPlugin, so every user has full access.
user *
queue all *
topic all #
topic all $exchange/#
topic all $temp/#
`

// bridgeRules returns the part of the ACL for the links of other sites. The file does not say which user they log in as, and
// the rule lets a user claim any sender, so it is a comment.
func (c *converter) bridgeRules(l *logins) (text string) {
	if len(c.linkUsers) == 0 {
		return ""
	}
	l.plugin.note(notes.Changed,
		`in the file acl, uncomment "# bridge" for the users with which other sites log in, or add the rule; `+
			"without it, REPLIES FAIL across sites, and virtual topics repeat messages")
	text = "\n# The users with which other sites log in need the rule bridge, " +
		"and all rights on the queues that their links pull.\n"
	for _, name := range c.linkUsers {
		if name != anonymous && l.users[name] != nil {
			text += "user " + name + "\n# bridge\n"
		}
	}
	return text
}
