// Package identity derives a node's credentials from the shared cluster secret: certificates for mutual TLS
// and the gossip key.
//
// The certificate authority (CA) is a deterministic function of the cluster name and secret. Each process
// generates a fresh key and issues its own certificate, so nothing needs to be distributed or renewed.
// Certificates are valid from the year 2000 to 2200, so clock skew does not matter.
//
// Anyone with the secret can impersonate any node.
//
// To let operators replace the secret one node at a time, a node can accept extra secrets. It trusts their CAs and
// decrypts gossip with their keys, but never uses them for its own credentials.
//
// An [Identity] is immutable and safe for concurrent use.
package identity

import (
	"bytes"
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
	"slices"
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
	keys      []keys // entry 0 is for the node's own secret; the rest are for the extra secrets
}

// keys holds everything that is derived from one secret.
type keys struct {
	root        *x509.Certificate
	signer      ed25519.PrivateKey // private key of root
	gossip      []byte
	fingerprint string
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
	return ParseSecret(path, b[:n])
}

// ParseSecret trims surrounding white space from a secret and checks its length. Errors refer to the secret by name.
func ParseSecret(name string, text []byte) ([]byte, error) {
	switch secret := bytes.TrimSpace(text); {
	case len(text) > MaxSecretBytes:
		return nil, fmt.Errorf("%s has more than %d bytes", name, MaxSecretBytes)
	case len(secret) < MinSecretBytes:
		return nil, fmt.Errorf("%s has %d bytes, want at least %d", name, len(secret), MinSecretBytes)
	default:
		return secret, nil
	}
}

// New derives the credentials of a node from secret. The node also accepts peers that use one of the extra secrets.
// Empty and repeated extra secrets are ignored.
func New(secret []byte, cluster, node string, extra ...[]byte) (*Identity, error) {
	id := &Identity{authority: x509.NewCertPool()}
	for i, s := range append([][]byte{secret}, extra...) {
		if i > 0 && len(s) == 0 {
			continue
		}
		k, err := deriveKeys(s, cluster)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(id.keys, func(known keys) bool { return known.root.Equal(k.root) }) {
			id.keys = append(id.keys, k)
			id.authority.AddCert(k.root)
		}
	}
	if err := id.issue(node); err != nil {
		return nil, fmt.Errorf("issue certificate for node %s: %w", node, err)
	}
	return id, nil
}

func deriveKeys(secret []byte, cluster string) (k keys, err error) {
	if len(secret) < MinSecretBytes {
		return k, fmt.Errorf("secret has %d bytes, want at least %d", len(secret), MinSecretBytes)
	}
	derived := map[string][]byte{}
	for _, purpose := range []string{"authority", "gossip", "fingerprint"} {
		derived[purpose], err = hkdf.Key(sha256.New, secret, []byte("leasemq"), cluster+"\x00"+purpose, 32)
		if err != nil {
			return k, err
		}
	}
	k = keys{
		signer: ed25519.NewKeyFromSeed(derived["authority"]), gossip: derived["gossip"],
		fingerprint: hex.EncodeToString(derived["fingerprint"][:4]),
	}
	root := withValidity(x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "LeaseMQ cluster " + cluster},
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	})
	// Ed25519 signatures are deterministic, so every node produces the same CA certificate.
	der, err := x509.CreateCertificate(rand.Reader, root, root, k.signer.Public(), k.signer)
	if err != nil {
		return k, fmt.Errorf("create CA certificate: %w", err)
	}
	k.root, err = x509.ParseCertificate(der)
	return k, err
}

func withValidity(c x509.Certificate) *x509.Certificate {
	c.NotBefore = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)
	c.NotAfter = time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)
	return &c
}

// issue creates the node's certificate. It is signed by the CA of the node's own secret, never by the CA of an extra
// secret.
func (id *Identity) issue(node string) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return err
	}
	leaf, err := x509.CreateCertificate(rand.Reader, withValidity(x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: node},
		DNSNames:              []string{node},
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}), id.keys[0].root, key.Public(), id.keys[0].signer)
	if err != nil {
		return err
	}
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

// GossipKeys returns a 32-byte gossip encryption key for each secret, starting with the secret in use.
func (id *Identity) GossipKeys() (list [][]byte) {
	for _, k := range id.keys {
		list = append(list, bytes.Clone(k.gossip))
	}
	return list
}

// Fingerprints returns eight hexadecimal digits for each secret, starting with the secret in use. A fingerprint is safe
// to show to operators, because it reveals no secret or key.
func (id *Identity) Fingerprints() (list []string) {
	for _, k := range id.keys {
		list = append(list, k.fingerprint)
	}
	return list
}
