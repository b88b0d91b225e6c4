package differential

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

const (
	refused = "refused"
	nobody  = "" // admitted, but without any permission

	// loginACL gives each identity its own topic, so that a successful publish reveals the client's identity.
	loginACL = "topic write anonymous; user a; topic write a; user b; topic write b; user root; topic write #"
)

// expand returns a mosquitto.conf with the given directives. PLAIN and TLS are ports, and CERT requires a client
// certificate.
func expand(directives string) string {
	return lines(strings.NewReplacer(
		"PLAIN", fmt.Sprint(plainPort), "TLS", fmt.Sprint(tlsPort),
		"CERT", "cafile cert; certfile cert; keyfile key; require_certificate true",
	).Replace(directives) + "; " + commonDirectives)
}

// logins maps each client to the topics to which it can publish, or to refused.
type logins map[client]string

func plain(user, password string) client {
	return client{port: plainPort, id: "c", user: user, password: password}
}

func certified(subject, user, password string) client {
	return client{port: tlsPort, id: "c", subject: subject, user: user, password: password}
}

// identify connects as a client, and returns the topics to which it can publish.
func (s *site) identify(c client) string {
	connection := s.connect(c, nil)
	if connection == nil {
		return refused
	}
	var topics []string
	for _, topic := range []string{"anonymous", "a", "b"} {
		if connection.Publish(harness.Publication{Topic: topic}) == nil {
			topics = append(topics, topic)
		}
	}
	return strings.Join(topics, " ")
}

func (s *site) check(want logins) {
	s.t.Helper()
	for c, topics := range want {
		if got := s.identify(c); got != topics {
			s.t.Errorf("%+v: got %q, want %q", c, got, topics)
		}
	}
}

// newLoginSite returns a site with the password file "p", in which b is the only user, and the ACL file "a".
func newLoginSite(t *testing.T, directives, acl string) *site {
	return newSite(t, map[string]string{"mosquitto.conf": expand(directives), "p": lines("b:" + secretHash), "a": lines(acl)})
}

// eachBroker runs a test on Mosquitto, and on both ways to give LeaseMQ the same file.
func eachBroker(t *testing.T, name string, test func(t *testing.T, start func(*site) *harness.Node)) {
	t.Run(name+"/Mosquitto", func(t *testing.T) { test(t, (*site).startMosquitto) })
	for _, way := range []string{"import", "convert"} {
		t.Run(name+"/"+way, func(t *testing.T) {
			test(t, func(s *site) *harness.Node {
				n, err := s.startLeaseMQ(way == "convert")
				s.must(err)
				return n
			})
		})
	}
}

func TestImportAdmitsTheSameUsers(t *testing.T) {
	for name, c := range map[string]struct {
		directives string
		want       logins
	}{
		"only certificates": {"listener TLS; CERT; use_identity_as_username true; acl_file a", logins{
			certified("", "", ""): refused, certified("/O=x", "", ""): refused,
			certified("/CN=a/CN=b", "", ""): "a", certified("/CN=a", "b", "secret"): "a",
		}},
		"certificate as the user": {"listener TLS; CERT; use_identity_as_username true; password_file p; acl_file a", logins{
			certified("/O=x", "", ""): refused, certified("/O=x", "b", "secret"): refused, certified("/CN=a/CN=b", "", ""): "a",
			certified("/CN=a", "b", "secret"): "a", certified("/CN=a", "b", "wrong"): "a",
		}},
		"certificate and password": {"listener TLS; CERT; password_file p; acl_file a", logins{
			certified("/CN=a", "", ""): refused, certified("/CN=a", "b", "wrong"): refused, certified("", "b", "secret"): refused,
			certified("/CN=a", "b", "secret"): "b", certified("/O=x", "b", "secret"): "b",
		}},
		"anonymous with a certificate": {"listener TLS; CERT; password_file p; acl_file a; allow_anonymous true", logins{
			certified("/CN=root", "", ""): "anonymous", certified("", "", ""): refused,
		}},
		"one listener without logins": {"listener PLAIN 127.0.0.1; listener TLS; CERT; use_identity_as_username true", logins{
			plain("", ""): refused, plain("b", "secret"): refused, certified("/CN=a", "", ""): "anonymous a b",
		}},
		"no way to log in": {"listener TLS; CERT", logins{
			certified("/CN=a", "", ""): refused, certified("/CN=a", "b", "secret"): refused,
		}},
		"IPv4 only": {"listener PLAIN 0.0.0.0; allow_anonymous true # lab", logins{
			plain("", ""): "anonymous a b", plain("any", "thing"): "anonymous a b", {host: "::1", port: plainPort}: refused,
		}},
		"user name as the client ID": {"listener PLAIN; use_username_as_clientid true; password_file p; acl_file a", logins{
			plain("b", "secret"): "b", plain("", ""): refused,
		}},
	} {
		eachBroker(t, name, func(t *testing.T, start func(*site) *harness.Node) {
			s := newLoginSite(t, c.directives, loginACL)
			for _, address := range s.openAddresses(start(s)) {
				_, port, _ := net.SplitHostPort(address)
				if !strings.Contains(expand(c.directives), "listener "+port) {
					t.Errorf("%s is open", address)
				}
			}
			s.check(c.want)
		})
	}
}

func TestImportRereadsEmptiedFiles(t *testing.T) {
	b := plain("b", "secret")
	for file, want := range map[string]logins{
		"p": {b: refused, plain("", ""): refused},
		"a": {b: nobody, plain("", ""): refused},
	} {
		eachBroker(t, file, func(t *testing.T, start func(*site) *harness.Node) {
			s := newLoginSite(t, "listener PLAIN; password_file p; acl_file a", loginACL)
			n := start(s)
			s.check(logins{b: "b"})
			s.write(file, "")
			s.must(n.Cmd.Process.Signal(syscall.SIGHUP))
			s.must(harness.Eventually(harness.MQTTTimeout, func() (bool, error) { return s.identify(b) != "b", nil }))
			s.check(want)
			n.Kill()
			start(s)
			s.check(want)
		})
	}
}

func TestImportStopsAdmittingAnonymousClientsOnSIGHUP(t *testing.T) {
	const directives = "listener PLAIN; password_file p; acl_file a; allow_anonymous "
	b, anonymous := plain("b", "secret"), plain("", "")
	for name, start := range map[string]func(*site) *harness.Node{
		"Mosquitto": (*site).startMosquitto,
		"import": func(s *site) *harness.Node {
			n, err := s.startLeaseMQ(false)
			s.must(err)
			return n
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newLoginSite(t, directives+"true", loginACL)
			n := start(s)
			if s.identify(anonymous) == refused {
				t.Fatal("an anonymous client is refused from the start")
			}
			path := filepath.Join(s.dir, "mosquitto.conf")
			text, err := os.ReadFile(path)
			s.must(err)
			s.write("mosquitto.conf", strings.Replace(string(text), "allow_anonymous true", "allow_anonymous false", 1))
			s.must(n.Cmd.Process.Signal(syscall.SIGHUP))
			s.must(harness.Eventually(harness.MQTTTimeout, func() (bool, error) { return s.identify(anonymous) == refused, nil }))
			s.check(logins{b: "b"})
		})
	}
}

// TestImportRefusesWhatItCannotHonor checks Mosquitto's behavior for each setup, and the line that LeaseMQ refuses.
func TestImportRefusesWhatItCannotHonor(t *testing.T) {
	for name, c := range map[string]struct {
		directives, acl string
		mosquitto       logins
		lines           []string // LeaseMQ must report one of them
	}{
		"user *": {
			"listener PLAIN; password_file p; acl_file a", "user *; topic #",
			logins{plain("b", "secret"): nobody},
			[]string{"a:1"},
		},
		"%c with the user name as the client ID": {
			"listener PLAIN; use_username_as_clientid true; password_file p; acl_file a", "pattern %c/#",
			logins{{port: plainPort, id: "a", user: "b", password: "secret"}: "b"},
			[]string{"mosquitto.conf:2", "a:1"},
		},
		"user without a password file": {
			"listener PLAIN; allow_anonymous true; acl_file a", "user a; topic a",
			logins{plain("a", ""): "a"},
			[]string{"mosquitto.conf:2", "mosquitto.conf:3", "a:1"},
		},
		"%u without a password file": {
			"listener PLAIN; allow_anonymous true; acl_file a", "pattern %u",
			logins{plain("a", ""): "a"},
			[]string{"mosquitto.conf:2", "mosquitto.conf:3", "a:1"},
		},
		"a listener's setting before any listener": {
			"per_listener_settings true; password_file p; listener PLAIN", "",
			logins{plain("b", "secret"): refused},
			[]string{"mosquitto.conf:2"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			needDefaultPort(t)
			s := newLoginSite(t, c.directives, c.acl)
			if n, err := s.tryMosquitto(); err == nil {
				s.check(c.mosquitto)
				n.Kill()
			} else if !strings.Contains(err.Error(), "requires a listener to be defined first") { // since Mosquitto 2.1
				t.Error(err)
			}
			s.wantRefusal(c.lines...)
		})
	}
}

func (s *site) wantRefusal(lines ...string) {
	s.t.Helper()
	for _, convert := range []bool{false, true} {
		n, err := s.startLeaseMQ(convert)
		if err == nil {
			n.Kill()
		}
		if err == nil || !slices.ContainsFunc(lines, func(line string) bool { return strings.Contains(err.Error(), line) }) {
			s.t.Errorf("convert=%t: got %v, want a refusal at one of %q", convert, err, lines)
		}
	}
}

// TestImportRefusesACLExtensions checks that LeaseMQ's own ACL syntax has no effect in Mosquitto's file.
func TestImportRefusesACLExtensions(t *testing.T) {
	for _, line := range []string{"user *", "queue all *", "group staff", "bridge"} {
		t.Run(line, func(t *testing.T) {
			s := newLoginSite(t, "listener PLAIN; password_file p; acl_file a", "user b; topic b")
			n, err := s.startLeaseMQ(false)
			s.must(err)
			s.write("a", lines("user b; topic b; "+line+"; topic #"))
			s.must(n.Cmd.Process.Signal(syscall.SIGHUP))
			reported := func() (bool, error) { return strings.Contains(n.Log.String(), "a:3"), nil }
			if harness.Eventually(harness.MQTTTimeout, reported) != nil {
				t.Errorf("the reload did not report the line:\n%s", n.Log)
			}
			s.check(logins{plain("b", "secret"): "b"})
			n.Kill()
			s.wantRefusal("a:3")

			if _, err := s.tryMosquitto(); err == nil {
				s.check(logins{plain("b", "secret"): "b"})
			} else if !strings.Contains(err.Error(), "Invalid line") {
				t.Error(err)
			}
		})
	}
}

// TestImportEndsListenerWithItsFile checks that an included file does not configure the main file's listener.
func TestImportEndsListenerWithItsFile(t *testing.T) {
	s := newLoginSite(t, "per_listener_settings true; listener PLAIN; password_file p; include_dir d", "")
	s.write("d/open.conf", lines("allow_anonymous true"))
	if n, err := s.tryMosquitto(); err == nil { // Mosquitto 2.1 refuses the file
		s.check(logins{plain("", ""): refused})
		n.Kill()
	}
	s.wantRefusal("open.conf:1")
}
