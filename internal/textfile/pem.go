package textfile

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
)

var blockStart = regexp.MustCompile(`(?m)^[ \t]*-----BEGIN `)

// ErrPassphrase reports an encrypted private key.
var ErrPassphrase = errors.New("the private key is encrypted with a passphrase; " +
	"write a copy without it, as in 'openssl pkey -in KEY -out NEW_KEY'")

// HasPassphrase reports whether PEM text has an encrypted private key, in the form of PKCS #8 or of RFC 1421.
func HasPassphrase(text []byte) bool {
	return bytes.Contains(text, []byte("-----BEGIN ENCRYPTED PRIVATE KEY")) || bytes.Contains(text, []byte("4,ENCRYPTED"))
}

// ReadPEM returns the text of a PEM file, for package pem. It refuses a block that pem.Decode would silently skip.
func ReadPEM(path string) ([]byte, error) {
	text, err := Read(path, MaxBytes)
	if err != nil {
		return nil, err
	}
	text = bytes.ReplaceAll(text, []byte(BOM), []byte("\n"))
	rest := text
	for _, start := range slices.Backward(blockStart.FindAllIndex(text, -1)) {
		if block, _ := pem.Decode(rest[start[0]:]); block == nil {
			return nil, fmt.Errorf("%s: line %d: the PEM block is incomplete, indented or has invalid characters",
				path, 1+bytes.Count(text[:start[0]], []byte("\n")))
		}
		rest = rest[:start[0]]
	}
	return text, nil
}

// CheckRawPEM returns an error if a library that reads the PEM file by itself would miss one of its blocks.
func CheckRawPEM(path string) error {
	if _, err := ReadPEM(path); err != nil {
		return err
	}
	raw, err := os.ReadFile(path)
	isUTF16 := bytes.IndexByte(raw, 0) >= 0 // ReadPEM has refused any other NUL byte
	if isUTF16 || bytes.Contains(raw, []byte(BOM)) {
		return fmt.Errorf("%s has a byte order mark or is UTF-16; save it as UTF-8 without a byte order mark", path)
	}
	return err
}

// ReadKeyPair is like [tls.LoadX509KeyPair], but reads the files with [ReadPEM].
func ReadKeyPair(certPath, keyPath string) (tls.Certificate, error) {
	cert, err := ReadPEM(certPath)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := ReadPEM(keyPath)
	if err != nil {
		return tls.Certificate{}, err
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil && HasPassphrase(key) {
		return pair, ErrPassphrase
	}
	return pair, err
}

// ReadCertPool returns the certificates in a PEM file. It fails if there are none.
func ReadCertPool(path string) (*x509.CertPool, error) {
	text, err := ReadPEM(path)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s contains no PEM certificate", path)
	}
	return pool, nil
}
