package differential

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// A setup is a Mosquitto configuration, with the clients that try it.
type setup struct {
	files   map[string]string
	clients []client
	convert bool // whether LeaseMQ runs the converted file

	// Properties of the generated files, used only to recognize the documented differences.
	noListener  bool
	noAnonymous bool           // the file has no listener, and "allow_anonymous false"
	hosts       map[int]string // the address that the file gives each port; empty for all addresses
	noLogin     []int          // ports that refuse every login
	denyPattern []string       // filters of the "pattern deny" rules
	refusals    []string       // documented reasons for which LeaseMQ may refuse the setup
}

type generator struct {
	*rand.Rand
	setup
}

func (g *generator) chance(percent int) bool { return g.IntN(100) < percent }

func (g *generator) pick(values ...string) string { return values[g.IntN(len(values))] }

func (g *generator) shuffle(values []string) []string {
	g.Shuffle(len(values), func(i, j int) { values[i], values[j] = values[j], values[i] })
	return values
}

// boolean returns a directive with a Boolean value, in one of the spellings that Mosquitto accepts.
func (g *generator) boolean(name string, value bool) string {
	return name + g.pick(" ", " ", "  ") + fmt.Sprint(value) + g.pick("", "", " ", " # a comment", " "+fmt.Sprint(!value))
}

// text returns the contents of a file, with some comments and blank lines.
func (g *generator) text(directives []string) (text string) {
	newline := g.pick("\n", "\n", "\r\n")
	for _, directive := range directives {
		if g.chance(10) {
			text += g.pick("", "#allow_anonymous true", "# topic #") + newline
		}
		text += directive + newline
	}
	return text
}

func generate(r *rand.Rand) setup {
	g := &generator{Rand: r, setup: setup{files: map[string]string{}, hosts: map[int]string{}}}
	g.convert = g.chance(30)
	g.noListener = g.chance(6)
	perListener := !g.noListener && g.chance(35)
	hasPasswords := g.chance(70)
	hasACL := g.chance(80)

	var files []string
	if hasPasswords {
		g.files["passwd"] = g.passwords()
		files = append(files, "password_file passwd")
	}
	aclHasNames := false
	if hasACL {
		aclHasNames = hasPasswords || g.chance(40)
		g.files["my acl"] = g.acl(aclHasNames)
		files = append(files, "acl_file my acl")
	}

	ports := []int{defaultPort}
	if !g.noListener {
		ports = g.ports()
	}
	ids := g.shuffle([]string{"+", "#", "c+", "c0/x", "%u", "ann", ""})
	var directives, globals []string
	var anonymous bool
	for i, port := range ports {
		var block []string
		var host string
		var certificateLogin, unusable bool
		if !g.noListener {
			// The directives of the default listener must precede the other listeners.
			block, host = g.listener(port, i == 0 && !perListener && g.chance(20))
			var security []string
			security, certificateLogin, unusable = g.certificates(port)
			block = append(block, security...)
		}
		var access []string
		if perListener || i == 0 {
			access = slices.Clone(files)
			anonymous = g.noListener
			if g.chance(80) {
				anonymous = g.chance(50) || (!hasPasswords && g.chance(70))
				access = append(access, g.boolean("allow_anonymous", anonymous))
			}
		}
		checksPasswords := hasPasswords
		if perListener {
			if len(files) > 0 && len(ports) > 1 && g.chance(4) {
				access = access[1:] // the password file, if there is one
				checksPasswords = false
				g.refusals = append(g.refusals, "listeners with different password or ACL files")
			}
			block = append(block, access...)
		} else {
			globals = append(globals, access...)
		}
		if len(block) > 0 {
			g.shuffle(block[1:])
		}
		directives = append(directives, block...)

		if unusable || !(anonymous || checksPasswords || certificateLogin) {
			g.noLogin = append(g.noLogin, port)
		}
		if anonymous && aclHasNames && !hasPasswords {
			g.refusals = append(g.refusals, "an ACL with user names that no password file checks")
		}
		for range 4 + 6/len(ports) {
			c := g.client(host, port)
			if len(ids) > 0 && g.chance(30) {
				c.id, ids = ids[0], ids[1:]
			}
			g.clients = append(g.clients, c)
		}
	}
	g.noAnonymous = g.noListener && !anonymous

	globals = append(globals, g.shuffle([]string{
		"log_type all", "connection_messages false", "persistence false", "max_queued_messages 5000 # a comment",
		"max_inflight_messages 0", "message_size_limit 0", "autosave_interval 60", "retain_available true",
	})[:g.IntN(3)]...)
	for _, directive := range append(globals, strings.Split(commonDirectives, "; ")...) {
		directives = slices.Insert(directives, g.IntN(len(directives)+1), directive)
	}
	setsAnonymous := slices.ContainsFunc(globals, func(d string) bool { return strings.HasPrefix(d, "allow_anonymous") })
	if setsAnonymous && g.chance(15) {
		directives = slices.Insert(directives, 0, g.boolean("allow_anonymous", !anonymous)) // the last value counts
	}
	if perListener || g.chance(10) {
		directives = slices.Insert(directives, 0, g.boolean("per_listener_settings", perListener))
	}
	g.files["mosquitto.conf"] = g.text(g.include(directives))
	return g.setup
}

// ports chooses the listeners. The port number determines the kind.
func (g *generator) ports() (ports []int) {
	all := []int{plainPort, tlsPort, wsPort, wssPort}
	for _, i := range g.Perm(len(all))[:1+g.IntN(len(all))] {
		ports = append(ports, all[i])
	}
	if !slices.Contains(ports, plainPort) && !slices.Contains(ports, tlsPort) {
		ports = append(ports, plainPort) // Mosquitto 2.0.11 does not start with only WebSocket listeners
	}
	if slices.Contains(ports, plainPort) && g.chance(3) {
		g.refusals = append(g.refusals, "a second listener of one kind")
		return append(ports, secondPort)
	}
	return ports
}

// listener returns the directives that open a port, and a host at which clients can reach it.
func (g *generator) listener(port int, isDefault bool) (directives []string, clientHost string) {
	host := g.pick("", "", "", "127.0.0.1", "0.0.0.0", "::", "::1")
	g.hosts[port] = host
	switch {
	case !isDefault:
		directives = []string{strings.TrimSpace(fmt.Sprint("listener ", port, " ", host)) + g.pick("", "", " # a comment")}
	case host == "":
		directives = []string{fmt.Sprint("port ", port)}
	default:
		directives = []string{fmt.Sprint("port ", port), "bind_address " + host}
	}
	if port == wsPort || port == wssPort {
		directives = append(directives, "protocol websockets")
	} else if g.chance(30) {
		directives = append(directives, "protocol mqtt")
	}
	ipv6 := strings.Contains(host, ":") || (host == "" && g.chance(30))
	domain, clientHost := "ipv4", "127.0.0.1"
	if ipv6 {
		domain, clientHost = "ipv6", "::1"
	}
	if g.chance(25) {
		directives = append(directives, "socket_domain "+domain)
		g.hosts[port] = cmp.Or(host, map[string]string{"ipv4": "0.0.0.0", "ipv6": "::"}[domain])
	}
	return directives, clientHost
}

// certificates returns a listener's TLS directives. It reports whether clients log in with certificates, and whether
// they would have to but cannot.
func (g *generator) certificates(port int) (directives []string, certificateLogin, unusable bool) {
	required := false
	hasTLS := port == tlsPort || port == wssPort
	if hasTLS {
		directives = []string{"certfile cert", "keyfile key"}
		required = g.chance(60)
		if required || g.chance(50) {
			directives = append(directives, "cafile cert", g.boolean("require_certificate", required))
		}
	}
	useIdentity := (required && g.chance(50)) || g.chance(2)
	if useIdentity || g.chance(10) {
		directives = append(directives, g.boolean("use_identity_as_username", useIdentity))
	}
	return directives, useIdentity && required, useIdentity && hasTLS && !required
}

// include sometimes moves a range of directives to an include_dir, and returns those of the main file.
func (g *generator) include(directives []string) []string {
	if !g.chance(35) {
		return directives
	}
	// Mosquitto forgets the current listener at the start of each file, so a listener's directives stay together.
	starts := []int{0, len(directives)}
	for i, directive := range directives {
		if strings.HasPrefix(directive, "listener ") || g.noListener {
			starts = append(starts, i)
		}
	}
	cuts := []int{starts[g.IntN(len(starts))], starts[g.IntN(len(starts))], starts[g.IntN(len(starts))]}
	slices.Sort(cuts)
	g.files["conf.d/a.conf"] = g.text(directives[cuts[0]:cuts[1]])
	g.files["conf.d/B.conf"] = g.text(directives[cuts[1]:cuts[2]])
	g.files["conf.d/c.conf.bak"] = lines(fmt.Sprint("listener ", secondPort, "; allow_anonymous true"))
	return slices.Concat(directives[:cuts[0]], []string{"include_dir conf.d"}, directives[cuts[2]:])
}

func (g *generator) passwords() string {
	var entries []string
	for _, user := range []string{"ann", "bob", "eve", "ann smith", "ann/x", "+", "a#b", "%c"} {
		if g.chance(90) {
			entries = append(entries, user+":"+secretHash)
		}
	}
	return g.text(entries)
}

// acl returns an ACL file. Every client that has any permission may also use markerTopic.
func (g *generator) acl(hasNames bool) string {
	access := func() string { return g.pick("", "read ", "write ", "readwrite ", "readwrite ", "deny ") }
	sections := []string{""}
	patterns := []string{"dev/%c/#", "dev/%c/+", "+/%c/#", "a/#", "a/b/+", "$SYS/#"}
	if hasNames {
		users := g.shuffle([]string{"ann", "ann", "bob", "ann smith", "ann/x", "+", "mallory"})
		sections = append(sections, users[:1+g.IntN(6)]...)
		patterns = append(patterns, "home/%u/#", "home/%u/+", "+/%u/#", "home/%u/%c/#")
	}
	var rules []string
	for _, user := range sections {
		if user != "" {
			rules = append(rules, "user "+user)
		} else if g.chance(25) {
			continue
		}
		rules = append(rules, "topic "+markerTopic)
		for range 1 + g.IntN(4) {
			rules = append(rules, "topic "+access()+g.pick("#", "#", "#", "a/#", "a/+", "a/b/#", "a/b/+/#", "+/b/+", "a/1",
				"+/+", "/#", "home/#", "home/ann/#", "dev/+/+", "dev/%c/#", "$SYS/#", "$SYS/broker/+", "$app/#"))
		}
	}
	if g.chance(60) {
		added := []string{"pattern " + markerTopic}
		for range 1 + g.IntN(4) {
			access, filter := access(), g.pick(patterns...)
			if access == "deny " {
				g.denyPattern = append(g.denyPattern, filter)
			}
			added = append(added, "pattern "+access+filter)
		}
		for _, rule := range added {
			rules = slices.Insert(rules, g.IntN(len(rules)+1), rule)
		}
	}
	return g.text(rules)
}

func (g *generator) client(host string, port int) client {
	name := func() string {
		return g.pick("ann", "ann", "ann", "bob", "bob", "eve", "mallory", "Ann", "ann smith", "ann/x", "+", "a#b", "%c")
	}
	c := client{host: host, port: port, id: fmt.Sprint("c", len(g.clients))}
	if g.chance(70) {
		c.user = name()
		c.password = "secret"
		if g.chance(20) {
			c.password = g.pick("wrong", empty, "")
		}
	} else if g.chance(25) {
		c.user = g.pick(empty, "")
		c.password = g.pick("secret", empty, "")
	}
	if (port == tlsPort || port == wssPort) && g.chance(85) {
		c.subject = g.pick("/CN="+name(), "/CN="+name(), "/CN="+name(), "/CN="+name()+"/CN="+name(), "/O=x")
		c.selfSigned = g.chance(10)
	}
	return c
}
