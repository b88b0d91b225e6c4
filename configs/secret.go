package configs

import (
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"reflect"
	"runtime"
	"strings"

	"github.com/leasemq/broker/internal/textfile"
)

// hidden is printed in place of a secret.
const hidden = "HIDDEN"

// Secret is a string that is never printed. A plugin's secrets cannot be passed with a flag or --set, because command
// lines are visible to other users.
//
// A secret can also come from a file. For example, if a struct has a Secret with the key "password" and a string with
// the key "password_file", [Load] reads the secret from the path in "password_file".
type Secret string

// String hides the secret.
func (s Secret) String() string {
	if s == "" {
		return ""
	}
	return hidden
}

// GoString hides the secret.
func (s Secret) GoString() string { return s.String() }

// MarshalText hides the secret.
func (s Secret) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// SecretURL is a URL that may contain credentials. Its password and query are never printed, nor is a user name without a
// password, which is usually a token.
type SecretURL string

// String hides the secrets. It hides all of an invalid URL.
func (s SecretURL) String() string {
	u, err := url.Parse(string(s))
	if err != nil || u.Host == "" {
		return Secret(s).String()
	}
	if u.User == nil && u.RawQuery == "" {
		return string(s)
	}
	if _, hasPassword := u.User.Password(); hasPassword {
		u.User = url.UserPassword(u.User.Username(), hidden)
	} else if u.User != nil {
		u.User = url.User(hidden)
	}
	u.RawQuery = Secret(u.RawQuery).String()
	return u.String()
}

// GoString hides the secrets.
func (s SecretURL) GoString() string { return s.String() }

// MarshalText hides the secrets.
func (s SecretURL) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

func (f Field) isSecretURL() bool { return f.typ == reflect.TypeFor[SecretURL]() }

// hasPlaceholder reports whether v, the value of a scalar setting, was copied from output in which a secret was hidden.
func (f Field) hasPlaceholder(v reflect.Value) bool {
	if f.isSecretURL() {
		return strings.Contains(v.String(), hidden+"@") || strings.HasSuffix(v.String(), "?"+hidden)
	}
	return f.secret && v.String() == hidden
}

// readSecretFiles loads the secrets that are given as files. For example, if "password_file" is set, the contents of
// that file become the value of "password".
func (b *builder) readSecretFiles() {
	b.out.Config.walk(walker{writes: true, visit: func(f Field, key string, v, owner reflect.Value) {
		path := f.secretFile(owner)
		if path == "" {
			return
		}
		if !v.IsZero() {
			b.errs = append(b.errs,
				b.out.Locate(fmt.Errorf("%s: set either %[2]s or %[2]s_file, not both", key, f.name())))
			return
		}
		b.readSecretFile(key, path, v)
	}})
}

// readSecretFile sets v, the secret with the given key, to the contents of a file.
func (b *builder) readSecretFile(key, path string, v reflect.Value) {
	secret, err := readSecret(path)
	if err == nil && secret == "" {
		err = fmt.Errorf("%s is empty", path)
	}
	if err != nil {
		b.errs = append(b.errs, b.out.Locate(fmt.Errorf("%s_file: %w", key, err)))
		return
	}
	if strings.TrimSpace(secret) != secret { // cmd.exe writes the space in "echo secret > file"
		b.warn("%s starts or ends with white space, which is part of the secret", path)
	}
	allocate(v).SetString(secret)
	b.warnIfWorldReadable(path)
}

// secretFile returns the path of the file from which the secret setting f is read, or "" if there is none. For example,
// if f is "password", it returns the value of "password_file". The owner argument is the struct that has both fields.
func (f Field) secretFile(owner reflect.Value) string {
	if f.fileIndex == nil {
		return ""
	}
	return owner.FieldByIndex(f.fileIndex).String()
}

// holdsSecret reports whether a secret is set anywhere within the setting f in the configuration c.
func (f Field) holdsSecret(c *Config) (found bool) {
	walker{visit: func(f Field, _ string, v, _ reflect.Value) {
		scalarSecret := f.secret && f.isScalar()
		secretInURL := f.isSecretURL() && SecretURL(v.String()).String() != v.String()
		if scalarSecret && !v.IsZero() || secretInURL {
			found = true
		}
	}}.field(f, "", f.owner(c))
	return found
}

// mayHoldSecret reports whether YAML text contains the name of a secret setting, or a URL with credentials. Errors must
// not quote such text.
func mayHoldSecret(source string, fields []Field) bool {
	source = strings.ToLower(source)
	for _, f := range fields {
		if f.secret && (strings.Contains(source, f.name()) || mayHoldSecret(source, f.Children())) {
			return true
		}
	}
	sensitiveURL := strings.Contains(source, "://") && strings.ContainsAny(source, "@?")
	return strings.Contains(source, "secret") || sensitiveURL
}

// readSecret returns the contents of a file without trailing newlines.
func readSecret(path string) (string, error) {
	data, err := textfile.ReadUTF8(path, maxSecretBytes)
	return strings.TrimRight(string(data), "\n"), err
}

// warnIfWorldReadable warns about a secret file that every user can access. The file is still accepted, because
// container platforms mount secrets with such permissions.
func (b *builder) warnIfWorldReadable(path string) {
	info, err := os.Stat(path)
	if err != nil {
		return // unlikely, because the file was just read; skip the warning
	}
	if mode := permissions(info); mode&0o007 != 0 {
		b.warn("%s contains a secret and is world-readable (mode %04o)", path, mode)
	}
}

// permissions returns a file's permission bits, or 0 on Windows, which has none.
func permissions(info fs.FileInfo) fs.FileMode {
	if runtime.GOOS == "windows" {
		return 0
	}
	return info.Mode().Perm()
}
