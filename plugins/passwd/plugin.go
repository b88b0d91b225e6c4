package passwd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/textfile"
	"github.com/leasemq/broker/plugins"
)

// hashMemoryBudget limits the total memory, in KiB, of concurrent Argon2 computations. A computation that needs more
// than the whole budget runs alone.
const hashMemoryBudget = 128 << 10

// Config holds the plugin's settings.
type Config struct {
	UsersFile string `yaml:"users_file" root:"true" reload:"true" doc:"Password file for STOMP, MQTT, OpenWire and AMQP clients, with one NAME:HASH line per user, as written by broker user add, htpasswd -B or mosquitto_passwd. Reloaded when the file changes; a cluster needs broker definitions apply. Without this file or any other user, passwords are not checked."`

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

// Plugin authenticates clients against the password hashes of the cluster's users.
type Plugin struct {
	config Config
	users  atomic.Pointer[Users]
	queue  *plugins.FairQueue
	memory *semaphore.Weighted

	listed atomic.Pointer[Users] // the "users" setting as it was last read, which saves hashing its passwords again

	warnings atomic.Pointer[[]string] // the result of Warnings; may be nil

	maxMemory int64 // limit in KiB: hashMemoryBudget, or less on a node with little memory
}

// New returns the plugin. It is disabled until users_file or users is set, or the cluster has a user.
func New() *Plugin {
	p := &Plugin{queue: plugins.NewFairQueue(runtime.GOMAXPROCS(0))}
	p.users.Store(new(Users))
	p.listed.Store(new(Users))
	return p
}

// Name implements [plugins.Plugin].
func (*Plugin) Name() string { return "passwd" }

// Config implements [plugins.Plugin].
func (p *Plugin) Config() any { return &p.config }

// Enabled implements [plugins.Enabler].
func (p *Plugin) Enabled() bool { return p.config.enabled() }

// Init implements [plugins.Plugin].
func (p *Plugin) Init(h plugins.Host) error {
	p.maxMemory = min(hashMemoryBudget, h.Memory.Stats().Capacity/2>>10)
	p.memory = semaphore.NewWeighted(p.maxMemory)
	return nil
}

// HasUser implements [plugins.UserDirectory].
func (p *Plugin) HasUser(name string) bool { return p.users.Load().accounts.Get(name) != nil }

// CredentialKind implements [plugins.CredentialStore].
func (*Plugin) CredentialKind() string { return "user" }

// ReadCredentials returns the hashes of the users in the password file and in the "users" setting.
func (p *Plugin) ReadCredentials(config any) (map[string]plugins.Credential, error) {
	c := config.(*Config)
	if !c.enabled() {
		p.warnings.Store(nil)
		return nil, nil
	}
	if len(c.Users) > maxConfiguredUsers {
		return nil, fmt.Errorf("users: %d users exceed the limit of %d; use users_file",
			len(c.Users), maxConfiguredUsers)
	}
	if err := c.Validate(); err != nil {
		return nil, err
	}
	file, err := readFile(c.UsersFile)
	if err != nil {
		return nil, err
	}
	credentials := make(map[string]plugins.Credential, len(file.accounts))
	listed := map[string]*account{}
	for _, u := range c.Users {
		if listed[u.Name] != nil {
			return nil, fmt.Errorf("users: user %q: defined twice", u.Name)
		}
		if file.accounts[u.Name] != nil {
			file.lock(u.Name, "defined twice", errors.New("the users setting has the same name"))
		}
		a := p.listed.Load().accounts.Get(u.Name)
		if a == nil || !a.isCached(string(u.Password)) {
			if a, err = settingAccount(u.Name, string(u.Password)); err != nil {
				return nil, fmt.Errorf("users: user %q: %w", u.Name, err)
			}
		}
		listed[u.Name] = a
		credentials[u.Name] = plugins.Credential{Secret: a.text}
	}
	for name, a := range file.accounts {
		credentials[name] = plugins.Credential{Secret: a.text, File: c.UsersFile}
	}
	p.listed.Store(new(Users).with(listed))
	var warnings []string
	for _, problem := range file.report() {
		warnings = append(warnings, fmt.Sprintf("users_file: %s: %s", c.UsersFile, problem))
	}
	p.warnings.Store(&warnings)
	return credentials, nil
}

// Warnings implements [plugins.Warner]. It describes the malformed lines that the password file had when it was last read.
func (p *Plugin) Warnings() []string {
	if warnings := p.warnings.Load(); warnings != nil {
		return *warnings
	}
	return nil
}

// CheckCredential validates a user name and a password hash.
func (*Plugin) CheckCredential(name string, c plugins.Credential) error {
	_, err := parseHash(c.Secret)
	return errors.Join(checkName(name), err)
}

// HashPassword returns the password and the hash to store for it. If the password is empty, it generates one.
func (*Plugin) HashPassword(password string) (_, hash string, err error) {
	if password == "" {
		password, hash = generatePassword()
		return password, hash, nil
	}
	hash, err = hashPassword(password)
	return password, hash, err
}

// SetCredentials implements [plugins.CredentialStore]. The existing logins of a user become invalid if the user is removed or
// gets another hash.
func (p *Plugin) SetCredentials(hashes map[string]plugins.Credential) {
	users := p.users.Load()
	changed := make(map[string]*account, len(hashes))
	for name, c := range hashes {
		text := c.Secret
		if old := users.accounts.Get(name); old != nil && old.text == text {
			continue
		}
		a, _ := newAccount(text) // nil, which removes the user, if the hash is empty or invalid
		if listed := p.listed.Load().accounts.Get(name); listed != nil && listed.text == text {
			a.key = listed.key
			a.verified.Store(listed.verified.Load())
		}
		changed[name] = a
	}
	p.users.Store(users.with(changed))
}

func readFile(path string) (*passwordFile, error) {
	if path == "" {
		return new(passwordFile), nil
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("users_file: %s is not a file", path)
	}
	text, err := textfile.Read(path, textfile.MaxBytes)
	if err != nil {
		return nil, fmt.Errorf("users_file: %w", err)
	}
	users, err := parseFile(bytes.NewReader(text))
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
		return p.principal(c.User, users.accounts.Get(c.User)), nil
	case users.accounts.Get(c.User) == nil:
		return core.Principal{}, plugins.Decoy(func() error { _, err := p.verify(ctx, c); return err })
	}
	return p.verify(ctx, c)
}

// RecognizesSecret implements [plugins.SecretRecognizer].
func (p *Plugin) RecognizesSecret(c plugins.Credentials) bool {
	return p.users.Load().matchesGenerated(c.User, c.Password)
}

// principal returns an identity that is valid until the account is changed or removed.
func (p *Plugin) principal(name string, a *account) core.Principal {
	return core.Principal{Name: name, Valid: func() bool { return p.users.Load().accounts.Get(name) == a }}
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
	users := p.users.Load()
	name := c.User
	if size := min(users.hashMemory(name), p.maxMemory); size > 0 {
		if err := p.memory.Acquire(ctx, size); err != nil {
			return core.Principal{}, fmt.Errorf("%w: %w", plugins.ErrBusy, err)
		}
		defer p.memory.Release(size)
	}
	if principal := p.principal(name, users.accounts.Get(name)); users.Verify(name, c.Password) && principal.Valid() {
		return principal, nil
	}
	return core.Principal{}, plugins.ErrUnauthenticated
}
