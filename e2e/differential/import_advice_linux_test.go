package differential

import (
	"cmp"
	"strings"
	"testing"
)

// TestImportAdviceGrantsNoMore follows the advice in each refusal of an access directive. The intruder cannot
// publish to the topic b on Mosquitto, and must stay out, also after a restart. A row's shortcut leaves out a part of
// the advice, and shows that this part is needed.
func TestImportAdviceGrantsNoMore(t *testing.T) {
	const (
		open     = "listener PLAIN; allow_anonymous true"
		closed   = "listener PLAIN; allow_anonymous false; password_file p"
		identity = "listener TLS; CERT; use_identity_as_username true"
		server   = "listener TLS; certfile cert; keyfile key"
	)
	b := plain("b", "secret")
	anonymous := plain("", "")
	files := map[string]string{
		"psk": "b:0123", "others": "a:" + secretHash, "merged": "a:" + secretHash + "; b:" + secretHash,
		"all": "topic #; user b; topic #", "prefixed": "topic site/#; user b; topic site/#",
		"star": "user *; topic #; user a; topic b", "noStar": "user a; topic b", "pattern": "pattern #",
		"subject": "user CN=b; topic b", "byID": "pattern %c", "byName": "pattern %u",
	}
	for name, c := range map[string]struct {
		original, advice, followed, shortcut string
		intruder                             client
		user                                 client // must still be able to connect; by default b
		unobservable                         bool   // the intruder cannot be tried on Mosquitto
	}{
		"psk_file": {
			original: "listener TLS; psk_hint h; psk_file psk; allow_anonymous true", advice: "'require_certificate true'",
			followed: "listener TLS; CERT; allow_anonymous true", shortcut: server + "; allow_anonymous true",
			intruder: certified("", "", ""), user: certified("/CN=b", "", ""),
		},
		"plugin": {
			original: open + "; plugin dynamic_security.so", advice: "put the permissions in acl_file, and the logins in",
			followed: closed + "; acl_file prefixed", shortcut: closed, intruder: b, unobservable: true,
		},
		"mount_point": {
			original: open + "; password_file p; mount_point site/; acl_file all", advice: "every rule for them",
			followed: open + "; password_file p; acl_file prefixed", shortcut: open + "; password_file p; acl_file all",
			intruder: anonymous, unobservable: true, // its publish to b succeeds, as site/b
		},
		"use_subject_as_username": {
			original: "listener TLS; CERT; use_subject_as_username true; acl_file subject", advice: "first revoke or replace",
			followed: identity + "; acl_file a; crlfile crl", shortcut: identity + "; acl_file a",
			intruder: client{port: tlsPort, id: "c", subject: "/CN=b/CN=guest", serial: 9}, user: certified("/CN=b", "", ""),
		},
		"clientid_prefixes": {
			original: open + "; clientid_prefixes secure-", advice: "'allow_anonymous false'",
			followed: closed, shortcut: open + "; password_file p", intruder: anonymous,
		},
		"bind_interface": {
			original: open + "; socket_domain ipv4; bind_interface lo", advice: "address in the listener line",
			followed: "listener PLAIN 127.0.0.1; allow_anonymous true", shortcut: open,
			intruder: client{host: "127.0.0.2", port: plainPort, id: "c"},
		},
		"Unix socket": {
			original: "listener 0 socket; allow_anonymous true", advice: "'allow_anonymous false'",
			followed: "listener PLAIN 127.0.0.1; allow_anonymous false; password_file p",
			shortcut: "listener PLAIN 127.0.0.1; allow_anonymous true", intruder: anonymous,
		},
		"two listeners of one kind": {
			original: "per_listener_settings true; " + closed + "; listener 21884 127.0.0.1; allow_anonymous true",
			advice:   "remove one", followed: closed, shortcut: open + "; password_file p", intruder: anonymous,
		},
		"a password file for each listener": {
			original: "per_listener_settings true; " + closed + "; " + server + "; password_file others",
			advice:   "another; run a broker for each", followed: closed,
			shortcut: "listener PLAIN; " + server + "; password_file merged", intruder: plain("a", "secret"),
		},
		"a listener without the password file": {
			original: "per_listener_settings true; " + closed + "; " + server + "; allow_anonymous true",
			advice:   "add it to this one",
			followed: "per_listener_settings true; " + closed + "; " + server + "; allow_anonymous true; password_file p",
			intruder: anonymous,
		},
		"use_username_as_clientid": {
			original: open + "; use_username_as_clientid true", advice: "add password_file\n",
			followed: open + "; use_username_as_clientid true; password_file p", shortcut: open, intruder: anonymous,
		},
		"%c with use_username_as_clientid": {
			original: "listener PLAIN; password_file merged; use_username_as_clientid true; acl_file byID", advice: "write %u",
			followed: "listener PLAIN; password_file merged; use_username_as_clientid true; acl_file byName",
			intruder: client{port: plainPort, id: "b", user: "a", password: "secret"},
		},
		"user *": {
			original: closed + "; acl_file star", advice: "remove this line and its topic lines",
			followed: closed + "; acl_file noStar", shortcut: closed + "; acl_file pattern", intruder: b,
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newLoginSite(t, c.original, loginACL)
			for name, text := range files {
				s.write(name, lines(text))
			}
			s.write("crl", s.crl(s.ca, 0, 9))
			intrudes := func() bool { return strings.HasSuffix(s.identify(c.intruder), "b") }
			if !c.unobservable {
				n := s.startMosquitto()
				if intrudes() {
					t.Error("Mosquitto admits the intruder")
				}
				n.Kill()
			}
			s.wantRefusal(c.advice)

			s.write("mosquitto.conf", expand(c.followed))
			for _, convert := range []bool{false, true} {
				n, err := s.startLeaseMQ(convert)
				s.must(err)
				if intrudes() {
					t.Errorf("convert=%t: following the advice admits the intruder", convert)
				}
				if s.identify(cmp.Or(c.user, b)) == refused {
					t.Errorf("convert=%t: following the advice locks out the user", convert)
				}
				n.Kill()
			}

			if c.shortcut != "" {
				s.write("mosquitto.conf", expand(c.shortcut))
				_, err := s.startLeaseMQ(false)
				s.must(err)
				if !intrudes() {
					t.Error("the shortcut also keeps the intruder out")
				}
			}
		})
	}
}
