package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/leasemq/broker/plugins/passwd"
)

// The credentials for --secure. They are not secret: a spawned broker is temporary and listens only on loopback.
const (
	secureUser     = "bench"
	securePassword = "benchmark-password"
)

// secureBroker writes a self-signed certificate and a password file to dir, and returns the broker flags that use them.
// It also changes o so that clients connect with TLS and trust the certificate.
func secureBroker(o *options, dir string) (flags []string, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{NotAfter: time.Now().AddDate(1, 0, 0), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	certDER, certErr := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	keyDER, keyErr := x509.MarshalPKCS8PrivateKey(key)
	user, userErr := passwd.Line(secureUser, securePassword)
	if err := errors.Join(certErr, keyErr, userErr); err != nil {
		return nil, err
	}
	cert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})
	for flag, content := range map[string][]byte{
		"tls-cert":   cert,
		"tls-key":    pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}),
		"users-file": []byte(user),
	} {
		file := filepath.Join(dir, flag)
		if err := os.WriteFile(file, content, 0o600); err != nil {
			return nil, err
		}
		flags = append(flags, "--"+flag, file)
	}
	o.TLS = true
	o.tlsConfig = &tls.Config{RootCAs: x509.NewCertPool()}
	o.tlsConfig.RootCAs.AppendCertsFromPEM(cert)
	return append(flags, "--"+o.Protocol+"-tls-listen", freePort), nil
}
