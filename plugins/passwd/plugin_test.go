package passwd

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

func TestPluginAuthenticatesAndReloads(t *testing.T) {
	p := New()
	p.config.UsersFile = filepath.Join(t.TempDir(), "users")
	write := func(text string) {
		if err := os.WriteFile(p.config.UsersFile, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	login := func(user, password string, want error) {
		t.Helper()
		got, err := p.Authenticate(t.Context(), plugins.Credentials{User: user, Password: password})
		if !errors.Is(err, want) || err == nil && got.Name != user {
			t.Errorf("login as %q with %q = %+v, %v; want error %v", user, password, got, err, want)
		}
	}
	write(argonLine("ann", "old"))
	plugintest.Init(t, p)
	decoy := &countingHash{hash: p.users.Load().decoy}
	p.users.Load().decoy = decoy
	login("ann", "old", nil)
	login("ann", "wrong", plugins.ErrUnauthenticated)
	login("", "", plugins.ErrSkip)
	login("bob", "old", plugins.ErrSkip)
	if decoy.n != 1 {
		t.Errorf("the unknown user's password was hashed %d times, want 1", decoy.n)
	}

	write(argonLine("ann", "new"))
	if err := p.Reload(&p.config); err != nil {
		t.Fatal(err)
	}
	write("malformed")
	if p.CheckFiles() == nil || p.Reload(&p.config) == nil || p.Reload(&Config{}) == nil {
		t.Error("a malformed or unset password file was accepted")
	}
	login("ann", "old", plugins.ErrUnauthenticated)
	login("ann", "new", nil)
}
