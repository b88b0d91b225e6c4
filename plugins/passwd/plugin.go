package passwd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

// hashMemoryBudget limits the total memory, in KiB, of concurrent Argon2 computations. A computation that needs more
// than the whole budget runs alone.
const hashMemoryBudget = 128 << 10

// Config holds the plugin's settings.
type Config struct {
	UsersFile string `yaml:"users_file" root:"true" reload:"true" doc:"Password file for STOMP, MQTT, OpenWire and AMQP clients, with one NAME:HASH line per user, as written by broker user add, htpasswd -B or mosquitto_passwd. Reloaded when the file changes. Without this file or the users setting, passwords are not checked."`

	Users []User `yaml:"users" root:"true" reload:"true" doc:"Users in addition to those in users_file, each with a name and either password or password_file. At most 100."`
}

// User is an entry of the "users" setting. The setting serves deployments that supply passwords through environment
// variables or mounted secrets, and so cannot prepare a password file.
type User struct {
	Name         string         `yaml:"name" required:"true" doc:"User name."`
	Password     configs.Secret `yaml:"password" doc:"Password, at most 72 bytes."`
	PasswordFile string         `yaml:"password_file" doc:"File containing the password."`
}

// maxConfiguredUsers limits the "users" setting, because each of its passwords is hashed at startup.
const maxConfiguredUsers = 100

func (c *Config) enabled() bool { return c.UsersFile != "" || len(c.Users) > 0 }

// Validate checks the names in the "users" setting. Its error does not quote an invalid name, because the name may
// contain a password. For example, YAML reads everything in "{name: ann password: x}" as the name.
func (c *Config) Validate() error {
	for i, u := range c.Users {
		if err := checkName(u.Name); err != nil && u.Name != "" { // package configs reports a missing name
			return fmt.Errorf("users[%d].name: %w", i, err)
		}
	}
	return nil
}

// load returns the users from the password file and from the "users" setting.
func (c *Config) load() (users *Users, err error) {
	if len(c.Users) > maxConfiguredUsers {
		return nil, fmt.Errorf("users: %d users exceed the limit of %d; use users_file", len(c.Users), maxConfiguredUsers)
	}
	if err := c.Validate(); err != nil {
		return nil, err
	}
	users = &Users{accounts: map[string]*account{}}
	if c.UsersFile != "" {
		if users, err = readUsers(c.UsersFile); err != nil {
			return nil, err
		}
	}
	for _, u := range c.Users {
		if err := users.addPassword(u.Name, string(u.Password)); err != nil {
			return nil, fmt.Errorf("users: user %q: %w", u.Name, err)
		}
	}
	return users, nil
}

// Plugin authenticates clients against a password file.
type Plugin struct {
	config Config
	users  atomic.Pointer[Users]
	queue  *plugins.FairQueue
	memory *semaphore.Weighted

	maxMemory int64 // limit in KiB: hashMemoryBudget, or less on a node with little memory
}

// New returns the plugin. It is disabled until users_file or users is set.
func New() *Plugin {
	return &Plugin{queue: plugins.NewFairQueue(runtime.GOMAXPROCS(0))}
}

// Name implements [plugins.Plugin].
func (*Plugin) Name() string { return "passwd" }

// Config implements [plugins.Plugin].
func (p *Plugin) Config() any { return &p.config }

// Enabled implements [plugins.Enabler].
func (p *Plugin) Enabled() bool { return p.config.enabled() }

// Init reads the password file.
func (p *Plugin) Init(h plugins.Host) error {
	p.maxMemory = min(hashMemoryBudget, h.Memory.Stats().Capacity/2>>10)
	p.memory = semaphore.NewWeighted(p.maxMemory)
	return p.Reload(&p.config)
}

// HasUser implements [plugins.UserDirectory].
func (p *Plugin) HasUser(name string) bool { return p.users.Load().accounts[name] != nil }

// CheckFiles implements [plugins.FileChecker].
func (p *Plugin) CheckFiles() error {
	_, err := p.config.load()
	return err
}

// Reload rereads the password file. If a user was removed or has a new password hash, that user's existing logins
// become invalid.
func (p *Plugin) Reload(config any) error {
	c := config.(*Config)
	if !c.enabled() {
		return errors.New("users_file: disabling authentication requires a restart")
	}
	users, err := c.load()
	if err == nil {
		if old := p.users.Load(); old != nil {
			users.keepUnchanged(old)
		}
		p.users.Store(users)
	}
	return err
}

// AccessSettings implements [plugins.AccessSource].
func (p *Plugin) AccessSettings() (key string, entries []string) {
	for name, a := range p.users.Load().accounts {
		entries = append(entries, name+":"+a.text)
	}
	return "users_file", entries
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

// Authenticate implements [plugins.Authenticator]. It returns a [plugins.Decoy] for an unknown user.
func (p *Plugin) Authenticate(ctx context.Context, c plugins.Credentials) (core.Principal, error) {
	users := p.users.Load()
	switch {
	case c.User == "":
		return core.Principal{}, plugins.ErrSkip
	case users.matchesGenerated(c.User, c.Password):
		return p.principal(c.User, users.accounts[c.User]), nil
	case users.accounts[c.User] == nil:
		return core.Principal{}, plugins.Decoy(func() error { _, err := p.verify(ctx, c); return err })
	}
	return p.verify(ctx, c)
}

// RecognizesSecret implements [plugins.SecretRecognizer].
func (p *Plugin) RecognizesSecret(c plugins.Credentials) bool {
	return p.users.Load().matchesGenerated(c.User, c.Password)
}

// principal returns an identity that is valid until a reload changes or removes the account.
func (p *Plugin) principal(name string, a *account) core.Principal {
	return core.Principal{Name: name, Valid: func() bool { return p.users.Load().accounts[name] == a }}
}

// verify waits for a slot in the login queue and then checks the password, by hashing it unless it is cached as
// correct.
//
// A login waits in the queue even if its password is cached as correct. If such logins skipped the queue, a correct
// password would get an immediate response and only wrong passwords would wait. An attacker could then treat any delay
// as a failed guess, and try the next guess without waiting for the result. Only generated passwords, which cannot be
// guessed at any rate, skip the queue.
func (p *Plugin) verify(ctx context.Context, c plugins.Credentials) (core.Principal, error) {
	release, err := p.queue.Acquire(ctx, c)
	if err != nil {
		return core.Principal{}, err
	}
	defer release()
	users, name := p.users.Load(), c.User
	if size := min(users.hashMemory(name), p.maxMemory); size > 0 {
		if err := p.memory.Acquire(ctx, size); err != nil {
			return core.Principal{}, fmt.Errorf("%w: %w", plugins.ErrBusy, err)
		}
		defer p.memory.Release(size)
	}
	if principal := p.principal(name, users.accounts[name]); users.Verify(name, c.Password) && principal.Valid() {
		return principal, nil
	}
	return core.Principal{}, plugins.ErrUnauthenticated
}
