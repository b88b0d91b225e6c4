package textfile

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
)

// ReadPEM returns the text of a PEM file, for package pem. That package silently skips a block that does not start a line.
func ReadPEM(path string) ([]byte, error) {
	text, err := Read(path, MaxBytes)
	return bytes.ReplaceAll(text, []byte(BOM), []byte("\n")), err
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
	return tls.X509KeyPair(cert, key)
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
