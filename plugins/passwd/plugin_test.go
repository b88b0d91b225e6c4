package passwd

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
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
	_, _ = plugins.Chain{p}.Authenticate(t.Context(), plugins.Credentials{User: "bob"})
	if decoy.n != 1 {
		t.Errorf("the unknown user's password was hashed %d times, want 1", decoy.n)
	}

	write(argonLine("ann", "new"))
	if err := reload(p, &p.config); err != nil {
		t.Fatal(err)
	}
	login("ann", "old", plugins.ErrUnauthenticated)
	login("ann", "new", nil)

	// A line that repeats a name of the users setting locks that user too.
	write("ann:malformed\n" + argonLine("bob", "file") + "\n" + argonLine("eve", "new"))
	p.config.Users = []User{{Name: "bob", Password: "setting"}}
	if err := reload(p, &p.config); err != nil || len(p.Warnings()) != 2 {
		t.Errorf("reloading returned %v with the warnings %q, want two warnings", err, p.Warnings())
	}
	login("ann", "new", plugins.ErrUnauthenticated)
	login("bob", "file", plugins.ErrUnauthenticated)
	login("bob", "setting", plugins.ErrUnauthenticated)
	login("eve", "new", nil)
}

// reload replaces the plugin's users with those of c.
func reload(p *Plugin, c *Config) error {
	credentials, err := p.ReadCredentials(c)
	if err != nil {
		return err
	}
	hashes := map[string]plugins.Credential{}
	for _, name := range p.users.Load().Names() {
		hashes[name] = plugins.Credential{}
	}
	maps.Copy(hashes, credentials)
	p.SetCredentials(hashes)
	return nil
}

// Another hash would make every node submit its users again after an upgrade.
func TestUsersSettingAlwaysGivesTheSameHash(t *testing.T) {
	const want = "$7$100000$7FT2dTWi/DEiLvteGgfdb7RnyOzOTWGJwswLG3phSwE=$D2aku126LSIv2k8AASCtutZc1x01I+QLMUIpIzQisxAd169YprIVZhnNnHXnnehaFl/UQPvJzNWpdw7psBVsow=="
	got, err := New().ReadCredentials(&Config{Users: []User{{Name: "ann", Password: "secret"}}})
	if err != nil || got["ann"].Secret != want {
		t.Fatalf("got %v, %v; want %s", got, err, want)
	}
	other := New()
	other.SetCredentials(map[string]plugins.Credential{"ann": {Secret: want}})
	if _, err := other.Authenticate(t.Context(), plugins.Credentials{User: "ann", Password: "secret"}); err != nil {
		t.Errorf("login on a node without the setting: %v", err)
	}
}

func loadUsers(t *testing.T, p *Plugin, lines ...string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "users")
	if err := errors.Join(os.WriteFile(path, []byte(strings.Join(lines, "\n")), 0o600), reload(p, &Config{UsersFile: path})); err != nil {
		t.Fatal(err)
	}
}

func TestReloadKeepsOnlyUnchangedLogins(t *testing.T) {
	for line, want := range map[string]bool{argonLine("ann", "x"): true, argonLine("ann", "y"): false, "": false} {
		p := New()
		loadUsers(t, p, argonLine("ann", "x"))
		ann, err := p.Authenticate(t.Context(), plugins.Credentials{User: "ann", Password: "x"})
		if err != nil {
			t.Fatal(err)
		}
		loadUsers(t, p, line, argonLine("bob", "x"))
		a := p.users.Load().accounts.Get("ann")
		if cached := a != nil && a.verified.Load() != nil; cached != want || ann.Valid() != want {
			t.Errorf("after reloading the file with %q: password cached = %t, earlier login valid = %t; want both %t", line, cached, ann.Valid(), want)
		}
	}
}

func TestCachedPasswordDoesNotSkipTheQueue(t *testing.T) {
	p, ann := New(), plugins.Credentials{User: "ann", Password: "x"}
	loadUsers(t, p, argonLine("ann", "x"))
	if _, err := p.Authenticate(t.Context(), ann); err != nil {
		t.Fatal(err)
	}
	p.queue = plugins.NewFairQueue(0)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := p.Authenticate(ctx, ann); !errors.Is(err, plugins.ErrBusy) {
		t.Errorf("got %v, want ErrBusy", err)
	}
}

func TestUsersOfLaterAuthenticatorsSkipTheDecoyHash(t *testing.T) {
	first, second := New(), New()
	loadUsers(t, first, argonLine("ann", "x"))
	loadUsers(t, second, argonLine("bob", "x"))
	decoy := &countingHash{hash: first.users.Load().decoy}
	first.users.Load().decoy = decoy
	_, err := plugins.Chain{first, second}.Authenticate(t.Context(), plugins.Credentials{User: "bob", Password: "x"})
	if err != nil || decoy.n != 0 {
		t.Errorf("login through the second authenticator: error %v, %d decoy hashes computed; want no error and no decoy hash", err, decoy.n)
	}
}

func TestUsersSetting(t *testing.T) {
	p := New()
	p.config.Users = []User{{Name: "ann", Password: "old"}}
	plugintest.Init(t, p)
	login := func(password string) (core.Principal, error) {
		return p.Authenticate(t.Context(), plugins.Credentials{User: "ann", Password: password})
	}
	a := p.users.Load().accounts.Get("ann")
	slow := &countingHash{hash: a.hash}
	a.hash = slow
	ann, err := login("old")
	if slow.n != 0 {
		t.Error("the first login computed the slow hash")
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := login("wrong"); !errors.Is(err, plugins.ErrUnauthenticated) {
		t.Errorf("login with a wrong password: %v", err)
	}
	if err := reload(p, &p.config); err != nil || !ann.Valid() {
		t.Errorf("a reload with the same password ended the login: %v", err)
	}
	if err := reload(p, &Config{Users: []User{{Name: "ann", Password: "new"}}}); err != nil || ann.Valid() {
		t.Errorf("a reload with a new password kept the login: %v", err)
	}
	for want, users := range map[string][]User{
		"defined twice":     {{Name: "ann", Password: "x"}, {Name: "ann", Password: "y"}},
		"invalid password":  {{Name: "ann"}},
		"invalid user name": {{Name: "a:b", Password: "x"}},
		"exceed the limit":  make([]User, maxConfiguredUsers+1),
	} {
		if err := reload(p, &Config{Users: users}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got error %v, want %q", err, want)
		}
	}
}

func generate(t *testing.T, name string) (plugins.Credentials, string) {
	t.Helper()
	password, line, err := Generate(name)
	if err != nil {
		t.Fatal(err)
	}
	return plugins.Credentials{User: name, Password: password}, line
}

func TestGeneratedPasswordWaitsForNoOtherLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := New()
		lamp, line := generate(t, "lamp")
		loadUsers(t, p, line)
		p.queue = plugins.NewFairQueue(0)
		guard, start := plugins.Guard(plugins.Chain{p}), time.Now()
		for range 300 {
			go func() { _, _ = guard.Authenticate(t.Context(), plugins.Credentials{User: "lamp", Password: "guess"}) }()
		}
		synctest.Wait()
		got, err := guard.Authenticate(t.Context(), lamp)
		if err != nil || got.Name != "lamp" || !got.Valid() || time.Since(start) != 0 {
			t.Fatalf("login = %+v, %v after %v; want immediate success", got, err, time.Since(start))
		}
		_, line = generate(t, "lamp")
		loadUsers(t, p, line)
		if got.Valid() || p.RecognizesSecret(lamp) {
			t.Error("the replaced password is still valid")
		}
	})
}

func TestEveryFailedLoginComputesTheSlowHash(t *testing.T) {
	p := New()
	lamp, lampLine := generate(t, "lamp")
	_, fanLine := generate(t, "fan")
	const chosen = "a long password that a person chose"
	sum := sha256.Sum256([]byte(chosen))
	loadUsers(t, p, argonLine("ann", lamp.Password), lampLine, fanLine, "bob:"+generatedPrefix+base64.RawStdEncoding.EncodeToString(sum[:]))
	if p.RecognizesSecret(plugins.Credentials{User: "ann", Password: lamp.Password}) {
		t.Error("a supplied password is exempt from throttling")
	}
	decoy := &countingHash{hash: p.users.Load().decoy.(argonHash)}
	p.users.Load().decoy = decoy
	for user, password := range map[string]string{"lamp": "", "fan": lamp.Password, "nobody": lamp.Password, "bob": chosen} {
		decoy.n = 0
		_, err := plugins.Chain{p}.Authenticate(t.Context(), plugins.Credentials{User: user, Password: password})
		if !errors.Is(err, plugins.ErrUnauthenticated) || decoy.n != 1 {
			t.Errorf("login as %s: error %v after %d slow hashes, want a refusal after 1", user, err, decoy.n)
		}
	}
}
