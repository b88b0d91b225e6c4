package serve

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/mosquitto"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/configs/elasticmq"
	"github.com/leasemq/broker/internal/fsync"
)

// The token that locks the admin API of a Mosquitto setup has this name, and by default this file name.
const (
	adminTokenName = "local"
	adminTokenFile = "admin.token"
)

// configImport loads the settings together with the file that --import names. It is not safe for concurrent use.
type configImport struct {
	path string
	// The first load sets these fields, so that a reload changes neither the format nor the token.
	started     *configs.Loaded
	isMosquitto bool
	token       configs.Secret // locks the admin API; empty unless that is needed
}

func (m *configImport) load(sources configs.Sources, sections []configs.Section) (*configs.Loaded, error) {
	if m.started == nil && m.path != "" {
		m.isMosquitto = mosquitto.Recognize(m.path)
	}
	if !m.isMosquitto {
		sources.Import = elasticmq.Importer(m.path, os.Environ())
		loaded, err := configs.Load(sources, sections...)
		m.started = cmp.Or(m.started, loaded)
		return loaded, err
	}

	loaded, err := mosquitto.Load(m.path, sources, sections...)
	c := &loaded.Config
	if m.started != nil {
		err = cmp.Or(err, m.checkReloaded(*c))
	} else {
		m.started = loaded
		// Mosquitto has no admin API. An open one would let any local process bypass the ACL.
		if !c.Admin.AuthRequired() {
			m.token = savedOrNewToken(adminTokenPath(*c))
		}
	}
	if m.token != "" {
		c.Admin.Tokens = append(c.Admin.Tokens, configs.AdminToken{Name: adminTokenName, Role: "admin", Secret: m.token})
		loaded.SetOrigin("admin.tokens", "import "+m.path)
	}
	return loaded, err
}

// checkReloaded refuses the changes to access that Mosquitto applies on SIGHUP, but that need a restart here. A reload that
// applied only the rest would make the broker look more secure than it is. But a new "allow_anonymous false" must not
// wait, so the node then applies what it can, and reports what needs a restart.
func (m *configImport) checkReloaded(c configs.Config) error {
	for name := range m.started.Config.Listeners {
		if c.RequiresLogin(name) && !m.started.Config.RequiresLogin(name) {
			return nil
		}
	}
	for _, f := range c.Fields() {
		if (f.Key == "listeners" || f.Key == "acl_file") && f.Differs(m.started.Config, c) {
			return fmt.Errorf("%s: restart the broker to change its listeners, allow_anonymous or acl_file; "+
				"until then, it admits the same clients as before", m.path)
		}
	}
	return nil
}

// explain adds the line of the imported file and a remedy to an error from a data directory that cannot be written.
// Mosquitto starts in that case, and only fails to save.
func (m *configImport) explain(err error) error {
	unwritable := errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)
	_, ofFile := errors.AsType[*fs.PathError](err)
	line, imported := strings.CutPrefix(m.started.Origin("storage.dir"), "import ")
	if !unwritable || !ofFile || !imported {
		return err
	}
	return fmt.Errorf("%s: persistence: %w; set a persistence_location that this user can write, or turn persistence off",
		line, err)
}

// adminTokenPath returns where a broker keeps its generated token, or "" if it has no lasting place for it.
func adminTokenPath(c configs.Config) string {
	path := os.Getenv(command.TokenVariable + "_FILE")
	if path == "" && !c.Storage.InMemory {
		return filepath.Join(c.Storage.Dir, adminTokenFile)
	}
	return path
}

// savedOrNewToken returns the token in the first of the files that has one, or else a random one.
func savedOrNewToken(paths ...string) configs.Secret {
	for _, path := range paths {
		if saved, err := command.ReadCredential(path, ""); err == nil && saved != "" {
			return configs.Secret(saved)
		}
	}
	return configs.Secret(rand.Text())
}

// saveToken makes the generated token, if there is one, available to the CLI. It returns a function that removes what must
// not outlast the broker. A failure only leaves the admin API locked, so it does not stop the broker.
func (m *configImport) saveToken(c configs.Config, log *slog.Logger) (remove func()) {
	remove = func() {}
	if m.token == "" {
		return remove
	}
	var err error
	path := adminTokenPath(c)
	if path == "" {
		var dir string
		dir, err = os.MkdirTemp("", "leasemq")
		path = filepath.Join(dir, adminTokenFile)
		remove = func() { _ = os.RemoveAll(dir) } // the token is useless from now on
	}
	if err == nil {
		err = saveSecret(path, m.token)
	}
	if err != nil {
		log.Warn("cannot save the admin token; set "+command.TokenVariable+"_FILE to a writable path", "error", err)
	} else {
		log.Info("the admin API is locked with a token", "file", path)
	}
	return remove
}

// saveSecret creates a private file with the secret, unless the file has that secret already. It overwrites no other.
func saveSecret(path string, secret configs.Secret) error {
	switch saved, err := command.ReadCredential(path, ""); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case saved == string(secret):
		return nil
	case saved != "":
		return fmt.Errorf("%s exists and holds another secret; remove it", path)
	}
	return fsync.ReplaceFile(path, []byte(secret+"\n"))
}
