package setup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/textfile"
)

// The systemd unit of the packages overrides storage.dir.
const (
	packageConfigDir = "/etc/leasemq"
	packageDataDir   = "/var/lib/leasemq"
)

// configDirPrefix starts a path that is relative to the configuration file.
const configDirPrefix = "$CONFIG_DIR/"

// standalone reads the files of a standalone broker. It never writes.
type standalone struct {
	dir, path string // absolute; path is that of the configuration file
	document  *configs.Document
	config    configs.Config
}

// readStandalone reads broker.yaml in a directory, or a configuration file of any name.
func readStandalone(from string, sections []configs.Section) (*standalone, error) {
	path, err := filepath.Abs(from)
	if err != nil {
		return nil, err
	}
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		path = filepath.Join(path, configFile)
	}
	text, err := textfile.Read(path, textfile.MaxBytes)
	if err != nil {
		return nil, fmt.Errorf("--from: %w; name the directory with the standalone broker's %s, or its configuration file",
			err, configFile)
	}
	document, err := configs.ParseDocument(path, string(text), sections...)
	if err != nil {
		return nil, err
	}
	c := document.Config()
	if c.Clustered() || c.Cluster.DatabaseURL != "" || c.Cluster.DatabaseURLFile != "" {
		return nil, fmt.Errorf("%s already configures a cluster node; --from needs a standalone broker", path)
	}
	return &standalone{dir: filepath.Dir(path), path: path, document: document, config: c}, nil
}

// contains reports whether a path, which need not exist, is the broker's directory or inside it.
func (s *standalone) contains(path string) bool {
	own, _ := os.Stat(s.dir)
	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		if resolved, err := filepath.EvalSymlinks(path); err == nil {
			path = resolved
		}
		if info, err := os.Stat(path); err == nil && os.SameFile(own, info) {
			return true
		}
	}
	return false
}

// locate returns the absolute path that a setting refers to. A relative path starts from the broker's working directory,
// which is taken to be either the current one or that of the configuration file.
func (s *standalone) locate(key, path string) (string, error) {
	if rest, ok := strings.CutPrefix(path, configDirPrefix); ok {
		return filepath.Join(s.dir, rest), nil
	}
	if err := configs.CheckPath(path); err != nil {
		return "", fmt.Errorf("%s: %w", key, err)
	}
	if filepath.IsAbs(path) {
		return path, nil
	}
	beside := filepath.Join(s.dir, path)
	besideInfo, besideErr := os.Stat(beside)
	hereInfo, hereErr := os.Stat(path)
	switch {
	case hereErr != nil:
		return beside, nil
	case besideErr == nil && !os.SameFile(besideInfo, hereInfo):
		return "", fmt.Errorf("%s: %s exists both here and in %s; write the full path of the one that the broker uses in %s",
			key, path, s.dir, s.path)
	}
	return filepath.Abs(path)
}

// find is like locate, but the path must exist.
func (s *standalone) find(key, path string) (string, error) {
	found, err := s.locate(key, path)
	if err != nil {
		return "", err
	}
	if _, err := os.Stat(found); err != nil {
		return "", fmt.Errorf("%s: %w; supply that file, or run this command on the broker's machine and in its "+
			"working directory", key, err)
	}
	return found, nil
}

// adminToken returns the first token that has the admin role, or "" if there is none.
func (s *standalone) adminToken() (string, error) {
	for _, token := range s.config.Admin.Tokens {
		if token.Role != "admin" {
			continue
		}
		if token.SecretFile == "" {
			return string(token.Secret), nil
		}
		path, err := s.find("admin.tokens", token.SecretFile)
		if err != nil {
			return "", err
		}
		text, err := textfile.ReadUTF8(path, textfile.MaxBytes)
		return strings.TrimRight(string(text), "\n"), err
	}
	return "", nil
}

// optionalText returns a file of the broker's directory as UTF-8 with LF line ends, or "" if it does not exist.
func (s *standalone) optionalText(name string) (string, error) {
	text, err := textfile.Read(filepath.Join(s.dir, name), textfile.MaxBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return string(textfile.NormalizeLines(text)), err
}

// dataDir returns the broker's data directory, or "" if it is not known.
func (s *standalone) dataDir() string {
	if s.config.Storage.InMemory {
		return ""
	}
	dir, err := s.find("storage.dir", s.config.Storage.Dir)
	if err != nil {
		dir = ""
	}
	if s.dir == packageConfigDir {
		return chooseDataDir(dir, packageDataDir)
	}
	return dir
}

// chooseDataDir returns either the configured directory, which may be "", or the one that the systemd unit uses instead.
// If both have files, it returns "", because restoring the wrong one would lose the messages.
func chooseDataDir(configured, service string) string {
	switch {
	case configured == service, !mayHaveFiles(configured):
		return service
	case !mayHaveFiles(service):
		return configured
	}
	return ""
}

func mayHaveFiles(dir string) bool {
	entries, err := os.ReadDir(dir)
	return len(entries) > 0 || errors.Is(err, fs.ErrPermission)
}

// definitionKeys returns, by name, the files in the data directory that decrypt the stored access keys.
func (s *standalone) definitionKeys() (map[string]string, error) {
	dir := s.dataDir()
	if dir == "" {
		return nil, nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("look for %s: %w; run this command as a user who can read it", definitions.KeyFile, err)
	}
	keys := map[string]string{}
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), definitions.KeyFile) {
			key, err := os.ReadFile(filepath.Join(dir, entry.Name()))
			if err != nil {
				return nil, fmt.Errorf("%w; run this command as a user who can read it", err)
			}
			keys[entry.Name()] = string(key)
		}
	}
	return keys, nil
}
