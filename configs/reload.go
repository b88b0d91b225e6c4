package configs

import (
	"errors"
	"maps"
	"reflect"
	"strings"
)

// File is a file that a configuration refers to.
type File struct {
	Path    string
	Setting Field // the setting that contains the path, such as users_file or sqs.access_keys
}

// Files lists the values of all keys that end in "_file", and the files from which environment variables such as
// BROKER_ADMIN_TOKENS_FILE have supplied secrets. It also lists [OpenSSLRules.ChainSources], under tls.cert_file.
func (c Config) Files() (files []File) {
	for _, setting := range c.Fields() {
		if path := c.valueFiles[setting.Key]; path != "" {
			files = append(files, File{path, setting})
		}
		if setting.Key == "tls.cert_file" {
			for _, path := range c.OpenSSL.ChainSources {
				files = append(files, File{path, setting})
			}
		}
		walker{visit: func(f Field, _ string, v, _ reflect.Value) {
			if v = reflect.Indirect(v); strings.HasSuffix(f.Key, "_file") && v.Kind() == reflect.String && v.Len() > 0 {
				files = append(files, File{v.String(), setting})
			}
		}}.field(setting, "", setting.owner(&c))
	}
	return files
}

// RestrictACL makes a node refuse each version of acl_file for which check returns an error. An importer uses it for rules
// that would grant more here than on the other broker.
func (c *Config) RestrictACL(check func(path string, text []byte) error) { c.checkACL = check }

// CheckACL passes the contents of acl_file to the function that was given to [Config.RestrictACL], and returns its
// error. It returns nil if RestrictACL has not been called.
func (c Config) CheckACL(text []byte) error {
	if c.checkACL == nil {
		return nil
	}
	return c.checkACL(c.ACLFile, text)
}

// Path returns the path of the configuration file, or "" if there is none.
func (c Config) Path() string { return c.file }

// FileOf returns the path of the configuration file if it supplies a reloadable setting with or below the given key.
// Otherwise it returns "".
func (c Config) FileOf(key string) string {
	for _, supplied := range c.fileKeys {
		if strings.HasPrefix(supplied+".", key+".") {
			return c.file
		}
	}
	return ""
}

// Reread returns a copy of c with the current secrets from one of its files. It does not validate them.
func (c Config) Reread(file File) (Config, error) {
	b := newBuilder(&Loaded{Config: c.With()})
	whole := c.valueFiles[file.Setting.Key] == file.Path
	if whole {
		b.setFromFile(file.Setting, file.Path)
	}
	b.out.Config.walk(walker{writes: true, visit: func(f Field, key string, v, owner reflect.Value) {
		path := f.secretFile(owner)
		unread := whole && path != "" && v.IsZero()
		if path == file.Path || unread {
			b.readSecretFile(key, path, v)
		}
	}})
	return b.out.Config, errors.Join(b.errs...)
}

// Adopt gives the setting f the value that it has in another configuration. The two then share that value.
func (c *Config) Adopt(f Field, from Config) {
	f.in(c).Set(f.in(&from))
	c.setValueFile(f.Key, from.valueFiles[f.Key])
}

// setValueFile records the file that supplied a setting's whole value. The path is empty if no file did.
func (c *Config) setValueFile(key, path string) {
	if c.valueFiles[key] != path {
		files := map[string]string{}
		maps.Copy(files, c.valueFiles)
		files[key] = path
		c.valueFiles = files
	}
}
