package passwd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

// Config holds the plugin's settings.
type Config struct {
	UsersFile string `yaml:"users_file" root:"true" reload:"true" doc:"Password file for STOMP and MQTT clients, with one NAME:HASH line per user, as written by broker passwd, htpasswd -B or mosquitto_passwd. Reloaded on SIGHUP. If empty, passwords are not checked."`
}

// Plugin authenticates clients against a password file.
type Plugin struct {
	config Config
	users  atomic.Pointer[Users]
}

// New returns the plugin. It is disabled until users_file is set.
func New() *Plugin { return new(Plugin) }

// Name implements [plugins.Plugin].
func (*Plugin) Name() string { return "passwd" }

// Config implements [plugins.Plugin].
func (p *Plugin) Config() any { return &p.config }

// Enabled implements [plugins.Enabler].
func (p *Plugin) Enabled() bool { return p.config.UsersFile != "" }

// Init reads the password file.
func (p *Plugin) Init(plugins.Host) error { return p.Reload(&p.config) }

// CheckFiles implements [plugins.FileChecker].
func (p *Plugin) CheckFiles() error {
	_, err := readUsers(p.config.UsersFile)
	return err
}

// Reload rereads the password file. Established connections are not affected.
func (p *Plugin) Reload(config any) error {
	path := config.(*Config).UsersFile
	if path == "" {
		return errors.New("users_file: disabling authentication requires a restart")
	}
	users, err := readUsers(path)
	if err == nil {
		p.users.Store(users)
	}
	return err
}

func readUsers(path string) (*Users, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("users_file: %s is not a file", path)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("users_file: %w", err)
	}
	defer f.Close()
	users, err := ParseUsers(f)
	if err != nil {
		return nil, fmt.Errorf("users_file: %s: %w", path, err)
	}
	return users, nil
}

// Authenticate implements [plugins.Authenticator]. It returns [plugins.ErrSkip] for an unknown user.
//
// The password is hashed even then, so that response times do not reveal which users exist.
func (p *Plugin) Authenticate(_ context.Context, c plugins.Credentials) (core.Principal, error) {
	switch users := p.users.Load(); {
	case c.User != "" && users.Verify(c.User, c.Password):
		return core.Principal{Name: c.User}, nil
	case users.hashes[c.User] == nil:
		return core.Principal{}, plugins.ErrSkip
	}
	return core.Principal{}, plugins.ErrUnauthenticated
}
