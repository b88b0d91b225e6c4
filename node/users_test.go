package node_test

import (
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	stomp "github.com/go-stomp/stomp/v3"
	"golang.org/x/crypto/bcrypt"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/plugins/passwd"
)

// writeUsers writes a password file from alternating names and passwords.
func writeUsers(t *testing.T, file string, users ...string) {
	t.Helper()
	var b strings.Builder
	for i := 0; i < len(users); i += 2 {
		h, err := bcrypt.GenerateFromPassword([]byte(users[i+1]), bcrypt.MinCost)
		if err != nil {
			t.Fatal(err)
		}
		b.WriteString(users[i] + ":" + string(h) + "\n")
	}
	if err := os.WriteFile(file, []byte(b.String()), 0o600); err != nil {
		t.Fatal(err)
	}
}

// login logs in over STOMP and returns the error text, or "" on success.
func login(t *testing.T, address, name, password string) string {
	t.Helper()
	c, err := stomp.Dial("tcp", address, stomp.ConnOpt.Login(name, password), stomp.ConnOpt.HeartBeat(0, 0))
	if err != nil {
		return err.Error()
	}
	if err := c.Disconnect(); err != nil {
		t.Error(err)
	}
	return ""
}

func TestUsersLogInToSTOMP(t *testing.T) {
	file := filepath.Join(t.TempDir(), "users")
	writeUsers(t, file, "worker", "w-secret")
	// With authentication, the listener may bind a public address.
	n := run(t, broker.Set("users_file", file), broker.Set("stomp.listen", "0.0.0.0:0"))
	cfg := n.Config()
	_, port, _ := strings.Cut(n.Addr("stomp"), "]:")
	if port == "" {
		_, port, _ = strings.Cut(n.Addr("stomp"), ":")
	}
	address := "127.0.0.1:" + port
	check := func(name, password string, want bool) {
		t.Helper()
		switch got := login(t, address, name, password); {
		case want && got != "":
			t.Errorf("login as %s with password %s failed: %s", name, password, got)
		case !want && !strings.Contains(got, "Access refused"):
			t.Errorf("login as %s with password %s returned %q, want Access refused", name, password, got)
		}
	}
	check("worker", "w-secret", true)
	check("worker", "other", false)
	check("", "", false)
	check("guest", "guest", false)

	writeUsers(t, file, "worker", "new-secret", "guest", "guest")
	if err := n.Reload(cfg); err != nil {
		t.Fatal(err)
	}
	check("worker", "w-secret", false)
	check("worker", "new-secret", true)
	check("guest", "guest", true)

	// A file without users admits nobody, both after a reload and at startup.
	public := address
	for _, text := range []string{"", "# nobody\n"} {
		noError(t, os.WriteFile(file, []byte(text), 0o600))
		noError(t, n.Reload(cfg))
		for _, address = range []string{public, run(t, broker.Set("users_file", file)).Addr("stomp")} {
			check("worker", "new-secret", false)
			check("", "", false)
		}
	}
}

func TestMalformedLineDoesNotDelayARevocation(t *testing.T) {
	file := filepath.Join(t.TempDir(), "users")
	writeUsers(t, file, "ann", "p", "bob", "p", "eve", "p")
	var log logs
	n := run(t, broker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))), broker.Set("users_file", file))
	locked, removed, bystander := stompAs(t, n, "ann", ""), stompAs(t, n, "bob", ""), stompAs(t, n, "eve", "")
	text, err := os.ReadFile(file)
	noError(t, err)
	lines := strings.Split(string(text), "\n")
	noError(t, os.WriteFile(file, []byte(strings.Replace(lines[0], ":", ":!", 1)+"\nsecret\n"+lines[2]+"\n"), 0o600))

	noError(t, n.Reload(n.Config()))
	locked.awaitClose()
	removed.awaitClose()
	bystander.exchange("SEND\ndestination:/queue/q\nreceipt:r\n\nx\x00", "RECEIPT")
	if got := log.String(); !strings.Contains(got, "line 1: user") || !strings.Contains(got, "line 2 is") || strings.Contains(got, "secret") {
		t.Errorf("want the numbers of both lines, and not their text, in the log:\n%s", got)
	}
	if _, status := callAdmin(t, n, "GET", "/api/v1/node", ""); strings.Count(status, "line 1: user") != 1 {
		t.Errorf("want one warning about line 1 in %s", status)
	}
	for _, started := range []*broker.Node{n, run(t, broker.Set("users_file", file))} {
		for user, want := range map[string]bool{"ann": false, "bob": false, "eve": true} {
			if got := login(t, started.Addr("stomp"), user, "p") == ""; got != want {
				t.Errorf("%s can log in: %t, want %t", user, got, want)
			}
		}
	}
}

// An empty file may be half-written, so it takes effect only on request.
func TestEmptyUsersFileWaitsForAReload(t *testing.T) {
	dir := t.TempDir()
	file, secret, acl := filepath.Join(dir, "users"), filepath.Join(dir, "secret"), filepath.Join(dir, "acl")
	writeUsers(t, file, "ann", "p")
	noError(t, os.WriteFile(secret, []byte("old"), 0o600))
	noError(t, os.WriteFile(acl, []byte("# nothing\n"), 0o600))
	var log logs
	n := run(t, broker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))), broker.Set("users_file", file),
		broker.Set("acl_file", acl), broker.Edit(func(c *configs.Config) {
			c.Section("passwd").(*passwd.Config).Users = []passwd.User{{Name: "bob", Password: "old", PasswordFile: secret}}
		}))
	admits := func(user, password string) bool { return login(t, n.Addr("stomp"), user, password) == "" }

	noError(t, os.Truncate(file, 0))
	awaitHealth(t, n, "users_file: "+file+" is missing or invalid")
	// A change of bob's password reads users_file too. Once the later change of the ACL is loaded, it has been tried.
	noError(t, os.WriteFile(secret, []byte("new"), 0o600))
	noError(t, os.WriteFile(acl, []byte("# still nothing\n"), 0o600))
	eventually(t, "the ACL is reloaded", func() bool { return len(log.lines("setting=acl_file")) > 0 })
	if !admits("ann", "p") {
		t.Fatal("an empty file has removed a user without a reload")
	}

	noError(t, n.Reload(n.Config()))
	awaitHealth(t, n, "configuration: in effect")
	if admits("ann", "p") || admits("", "") {
		t.Error("a removed user or an anonymous client is admitted")
	}

	// A comment shows that the file is complete.
	writeUsers(t, file, "ann", "p")
	eventually(t, "the user is back", func() bool { return admits("ann", "p") })
	noError(t, os.WriteFile(file, []byte("# nobody\n"), 0o600))
	eventually(t, "the user is removed", func() bool { return !admits("ann", "p") })
}

func TestInvalidUsersFileFailsStartup(t *testing.T) {
	dir := t.TempDir()
	for file, want := range map[string]string{
		filepath.Join(dir, "none"): "no such file",
		dir:                        "is not a file",
		"/dev/zero":                "is not a file",
	} {
		n, err := broker.Run(t.Context(), broker.Set("users_file", file))
		if err == nil {
			_ = n.Close()
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", file, err, want)
		}
	}
}

// Failed logins are logged with the user and address, but without the password.
func TestRefusedLoginsAreLogged(t *testing.T) {
	file := filepath.Join(t.TempDir(), "users")
	writeUsers(t, file, "worker", "w-secret")
	var out logs
	n := run(t, broker.WithLogger(slog.New(slog.NewTextHandler(&out, nil))), broker.WithFrontends("stomp", "mqtt"),
		broker.Set("users_file", file))
	if got := login(t, n.Addr("stomp"), "worker", "guess-1"); !strings.Contains(got, "Access refused") {
		t.Errorf("STOMP login with a wrong password returned %q, want Access refused", got)
	}
	conn, err := net.Dial("tcp", n.Addr("mqtt"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	connect := "\x10\x1e\x00\x04MQTT\x04\xc2\x00\x00\x00\x01a\x00\x06worker\x00\x07guess-2"
	if _, err := conn.Write([]byte(connect)); err != nil {
		t.Fatal(err)
	}
	if response, err := io.ReadAll(conn); err != nil || len(response) != 4 || response[3] == 0 {
		t.Errorf("MQTT login with a wrong password returned %q (error %v), want a CONNACK that refuses it", response, err)
	}
	for _, frontend := range []string{"stomp", "mqtt"} {
		if want := "protocol=" + frontend + " user=worker remote=127.0.0.1:"; strings.Count(out.String(), want) != 1 {
			t.Errorf("want %q exactly once in the log, got:\n%s", want, out.String())
		}
	}
	if strings.Count(out.String(), "user=worker") != 2 || strings.Contains(out.String(), "guess-") {
		t.Errorf("want two failed logins and no password in the log, got:\n%s", out.String())
	}
}
