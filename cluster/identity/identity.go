// Package identity derives a node's credentials from the shared cluster secret: certificates for mutual TLS,
// the gossip key and the password for the log servers.
//
// The certificate authority (CA) is a deterministic function of the cluster name and secret. Each process
// generates a fresh key and issues its own certificate, so nothing needs to be distributed or renewed.
// Certificates are valid from the year 2000 to 2200, so clock skew does not matter.
//
// Anyone with the secret can impersonate any node. The secret must be changed on all nodes at once.
//
// An [Identity] is immutable and safe for concurrent use.
package identity

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"fmt"
	"math/big"
	"os"
	"time"
)

// Size limits of the secret.
const (
	MinSecretBytes = 16
	MaxSecretBytes = 4 << 10
)

// Identity holds one node's credentials.
type Identity struct {
	authority *x509.CertPool
	own       tls.Certificate
	gossip    []byte
	password  string
}

// ReadSecret reads the secret from a file and trims surrounding white space.
func ReadSecret(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b := make([]byte, MaxSecretBytes+1)
	n := 0
	for n < len(b) {
		k, err := f.Read(b[n:])
		n += k
		if err != nil {
			break
		}
	}
	switch secret := bytes.TrimSpace(b[:n]); {
	case n > MaxSecretBytes:
		return nil, fmt.Errorf("%s has more than %d bytes", path, MaxSecretBytes)
	case len(secret) < MinSecretBytes:
		return nil, fmt.Errorf("%s has %d bytes, want at least %d", path, len(secret), MinSecretBytes)
	default:
		return secret, nil
	}
}

// New derives the credentials of a node.
func New(secret []byte, cluster, node string) (*Identity, error) {
	if len(secret) < MinSecretBytes {
		return nil, fmt.Errorf("secret has %d bytes, want at least %d", len(secret), MinSecretBytes)
	}
	derive := func(what string, bytes int) ([]byte, error) {
		return hkdf.Key(sha256.New, secret, []byte("leasemq"), cluster+"\x00"+what, bytes)
	}
	seed, err := derive("authority", ed25519.SeedSize)
	if err != nil {
		return nil, err
	}
	id := &Identity{}
	if id.gossip, err = derive("gossip", 32); err != nil {
		return nil, err
	}
	password, err := derive("log", 32)
	if err != nil {
		return nil, err
	}
	id.password = hex.EncodeToString(password)
	if err := id.issue(ed25519.NewKeyFromSeed(seed), cluster, node); err != nil {
		return nil, fmt.Errorf("issue certificate for node %s: %w", node, err)
	}
	return id, nil
}

// issue creates the CA certificate and a node certificate signed by it.
func (id *Identity) issue(authority crypto.Signer, cluster, node string) error {
	valid := func(c x509.Certificate) *x509.Certificate {
		c.NotBefore = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)
		c.NotAfter = time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)
		return &c
	}
	root := valid(x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "LeaseMQ cluster " + cluster},
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	})
	// Ed25519 signatures are deterministic, so every node produces the same CA certificate.
	rootDER, err := x509.CreateCertificate(rand.Reader, root, root, authority.Public(), authority)
	if err != nil {
		return err
	}
	if root, err = x509.ParseCertificate(rootDER); err != nil {
		return err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return err
	}
	leaf, err := x509.CreateCertificate(rand.Reader, valid(x509.Certificate{
		SerialNumber: serial, Subject: pkix.Name{CommonName: node}, DNSNames: []string{node}, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}), root, key.Public(), authority)
	if err != nil {
		return err
	}
	id.authority = x509.NewCertPool()
	id.authority.AddCert(root)
	id.own = tls.Certificate{Certificate: [][]byte{leaf}, PrivateKey: key}
	return nil
}

// Client returns the TLS configuration for dialing another node. Set ServerName to that node's name.
func (id *Identity) Client() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: id.authority, Certificates: []tls.Certificate{id.own}}
}

// Server returns the TLS configuration for accepting other nodes.
func (id *Identity) Server() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ClientCAs: id.authority, Certificates: []tls.Certificate{id.own},
		ClientAuth: tls.RequireAndVerifyClientCert,
	}
}

// Peers returns a client and server TLS configuration for peers that are known only by address. It accepts
// any certificate from the cluster's CA, regardless of its name.
func (id *Identity) Peers() *tls.Config {
	c := id.Server()
	// Only the host name check is skipped. VerifyConnection still verifies the certificate chain.
	c.InsecureSkipVerify = true
	c.VerifyConnection = func(s tls.ConnectionState) error {
		if len(s.PeerCertificates) == 0 {
			return fmt.Errorf("peer presented no certificate")
		}
		_, err := s.PeerCertificates[0].Verify(x509.VerifyOptions{
			Roots: id.authority, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		})
		return err
	}
	return c
}

// GossipKey returns the 32-byte gossip encryption key.
func (id *Identity) GossipKey() []byte { return bytes.Clone(id.gossip) }

// Password returns the password with which the log servers authenticate to each other.
func (id *Identity) Password() string { return id.password }
