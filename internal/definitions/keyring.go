package definitions

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/leasemq/broker/internal/fsync"
)

// KeyFile is the file in the data directory with which a standalone broker encrypts access keys. No backup contains it.
const KeyFile = "definitions.key"

// Keyring encrypts the secrets of access keys with AES-GCM. The zero value uses a random key that it does not save.
type Keyring struct {
	path string

	mu   sync.Mutex
	keys []cipher.AEAD // the first one encrypts
}

// OpenKeyring returns a keyring that decrypts with each secret that is not empty, and with the KeyFile in dir. It
// encrypts with the first of these. If there is none, it creates the file when it is first needed.
func OpenKeyring(dir string, secrets ...[]byte) (*Keyring, error) {
	k := &Keyring{path: filepath.Join(dir, KeyFile)}
	saved, err := os.ReadFile(k.path)
	if _, statErr := os.Lstat(k.path); err != nil && statErr == nil { // the store reports an unusable directory
		return nil, fmt.Errorf("read the key that encrypts access keys: %w", err)
	}
	for _, secret := range append(secrets, bytes.TrimSpace(saved)) {
		if len(secret) == 0 {
			continue
		}
		if err := k.add(secret); err != nil {
			return nil, err
		}
	}
	return k, nil
}

func (k *Keyring) add(secret []byte) error {
	key, err := hkdf.Key(sha256.New, secret, nil, "leasemq access keys", 32)
	if err != nil {
		return err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return err
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err == nil {
		k.keys = append(k.keys, aead)
	}
	return err
}

func (k *Keyring) seal(id string, plain []byte) ([]byte, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.keys) == 0 {
		if err := k.generate(); err != nil {
			return nil, fmt.Errorf("create the key that encrypts access keys: %w", err)
		}
	}
	return k.keys[0].Seal(nil, nil, plain, []byte(id)), nil
}

func (k *Keyring) generate() error {
	secret := rand.Text() + rand.Text()
	if k.path != "" {
		if err := replaceFile(k.path, []byte(secret+"\n")); err != nil {
			return err
		}
	}
	return k.add([]byte(secret))
}

// open returns nil if no key fits.
func (k *Keyring) open(id string, sealed []byte) (plain []byte, oldKey bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for i, key := range k.keys {
		if plain, err := key.Open(nil, nil, sealed, []byte(id)); err == nil {
			return plain, i > 0
		}
	}
	return nil, false
}

// replaceFile durably replaces a private file. Unlike atomicfile.Edit, it leaves no lock behind after a crash.
func replaceFile(path string, content []byte) error {
	const private fs.FileMode = 0o600
	f, err := os.OpenFile(path+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, private)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return errors.Join(os.Rename(f.Name(), path), fsync.Dir(filepath.Dir(path)))
}
