package cli

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"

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
	loaded        bool
	isMosquitto   bool
	token         configs.Secret // locks the admin API; empty unless that is needed
	storageOrigin string         // FILE:LINE, if the file has chosen the data directory
}

func (m *configImport) load(sources configs.Sources, sections []configs.Section) (*configs.Loaded, error) {
	first := !m.loaded
	m.loaded = true
	if first && m.path != "" {
		m.isMosquitto = mosquitto.Recognize(m.path)
	}
	if !m.isMosquitto {
		sources.Import = elasticmq.Importer(m.path, os.Environ())
		return configs.Load(sources, sections...)
	}

	// Mosquitto has no admin API. An open one would let any local process bypass the ACL.
	loaded, err := mosquitto.Load(m.path, sources, sections...)
	c := &loaded.Config
	if first && !c.Admin.AuthRequired() {
		m.token = savedOrNewToken(adminTokenPath(*c))
	}
	if origin, imported := strings.CutPrefix(loaded.Origin("storage.dir"), "import "); first && imported {
		m.storageOrigin = origin
	}
	if m.token != "" {
		c.Admin.Tokens = append(c.Admin.Tokens, configs.AdminToken{Name: adminTokenName, Role: "admin", Secret: m.token})
		loaded.SetOrigin("admin.tokens", "import "+m.path)
	}
	return loaded, err
}

// explain adds the line of the imported file and a remedy to an error from a data directory that cannot be written.
// Mosquitto starts in that case, and only fails to save.
func (m *configImport) explain(err error) error {
	unwritable := errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)
	if _, ofFile := errors.AsType[*fs.PathError](err); !unwritable || !ofFile || m.storageOrigin == "" {
		return err
	}
	return fmt.Errorf("%s: persistence: %w; set a persistence_location that this user can write, or turn persistence off",
		m.storageOrigin, err)
}

// adminTokenPath returns where a broker keeps its generated token, or "" if it has no lasting place for it.
func adminTokenPath(c configs.Config) string {
	path := os.Getenv(tokenVariable + "_FILE")
	if path == "" && !c.Storage.InMemory {
		return filepath.Join(c.Storage.Dir, adminTokenFile)
	}
	return path
}

// savedOrNewToken returns the token in the first of the files that has one, or else a random one.
func savedOrNewToken(paths ...string) configs.Secret {
	for _, path := range paths {
		if saved, err := readCredential(path, ""); err == nil && saved != "" {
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
		log.Warn("cannot save the admin token; set "+tokenVariable+"_FILE to a writable path", "error", err)
	} else {
		log.Info("the admin API is locked with a token", "file", path)
	}
	return remove
}

// saveSecret creates a private file with the secret, unless the file has that secret already. It overwrites no other.
func saveSecret(path string, secret configs.Secret) error {
	switch saved, err := readCredential(path, ""); {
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
