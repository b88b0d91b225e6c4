package setup

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"time"

	"github.com/leasemq/broker/cmd/cli/internal/command"
)

const (
	// certificateLifetime is the longest validity that Apple's TLS clients accept for a certificate from a private CA.
	certificateLifetime = 824 * 24 * time.Hour
	// caLifetime is long, because replacing the CA means changing every client.
	caLifetime = 20 * 365 * 24 * time.Hour
	// certificateBackdating tolerates clients whose clocks are behind.
	certificateBackdating = time.Hour
	// caNamePrefix starts the common name of a generated CA.
	caNamePrefix = "LeaseMQ CA "
)

// The files that "broker init" writes and "broker cert renew" reads.
const (
	CAFile        = "ca.pem"
	caKeyFile     = "ca-key.pem"
	serverFile    = "server.pem"
	serverKeyFile = "server-key.pem"
)

var hostNamePattern = regexp.MustCompile(`^[\w-]+(\.[\w-]+)*$`)

func validCertificateHost(host string) bool {
	if ip := net.ParseIP(host); ip != nil {
		return !ip.IsUnspecified()
	}
	return hostNamePattern.MatchString(host)
}

func checkHosts(flag string, hosts []string) error {
	for _, host := range hosts {
		if !validCertificateHost(host) {
			return command.Failf(command.ExitUsage,
				"invalid %s %q: use a machine's DNS name or IP address, without a port", flag, host)
		}
	}
	return nil
}

// certificateHosts appends the names and addresses of all nodes to hosts. The brokers share one certificate, because a
// client that connects to a standby completes its handshake with the primary. Lookup failures are ignored.
func certificateHosts(hosts []string, nodes []initNode) []string {
	for _, n := range nodes {
		hosts = appendHosts(hosts, n.Host)
	}
	if len(nodes) == 0 || nodes[0].Local() {
		name, _ := os.Hostname()
		hosts = appendHosts(hosts, name)
		addrs, _ := net.InterfaceAddrs()
		for _, a := range addrs {
			if network, ok := a.(*net.IPNet); ok && network.IP.IsGlobalUnicast() {
				hosts = appendHosts(hosts, network.IP.String())
			}
		}
	}
	return appendHosts(hosts, "localhost", "127.0.0.1", "::1")
}

// appendHosts appends the hosts that are valid and not yet listed.
func appendHosts(list []string, hosts ...string) []string {
	for _, host := range hosts {
		if validCertificateHost(host) && !slices.Contains(list, host) {
			list = append(list, host)
		}
	}
	return list
}

// KeyPair holds a certificate and its private key, in PEM format.
type KeyPair struct{ Cert, Key string }

// GenerateCA returns a new certificate authority, and its certificate and key in PEM format.
func GenerateCA() (CertificateAuthority, KeyPair, error) {
	key, keyPEM, err := generateKey()
	if err != nil {
		return CertificateAuthority{}, KeyPair{}, err
	}
	start := time.Now().Add(-certificateBackdating)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: caNamePrefix + rand.Text()[:8]}, IsCA: true, KeyUsage: x509.KeyUsageCertSign,
		NotBefore: start, NotAfter: start.Add(caLifetime), BasicConstraintsValid: true,
	}
	cert, err := CertificateAuthority{template, key}.sign(template, key.Public())
	if err != nil {
		return CertificateAuthority{}, KeyPair{}, err
	}
	return CertificateAuthority{cert, key}, KeyPair{encodeCertificate(cert), keyPEM}, nil
}

// GenerateServer returns a new key, and its certificate for the hosts.
func (ca CertificateAuthority) GenerateServer(hosts []string) (KeyPair, error) {
	key, keyPEM, err := generateKey()
	if err != nil {
		return KeyPair{}, err
	}
	cert, err := ca.issue(hosts, key.Public())
	if err != nil {
		return KeyPair{}, fmt.Errorf("generate the TLS certificate: %w", err)
	}
	return KeyPair{encodeCertificate(cert), keyPEM}, nil
}

// generateKey returns a new private key and its PEM encoding.
func generateKey() (crypto.Signer, string, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, "", err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	return key, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})), err
}

// CertificateAuthority signs the certificates of nodes.
type CertificateAuthority struct {
	cert *x509.Certificate
	key  crypto.PrivateKey
}

// issue returns a server certificate that expires no later than the CA.
func (ca CertificateAuthority) issue(hosts []string, key crypto.PublicKey) (*x509.Certificate, error) {
	if time.Now().After(ca.cert.NotAfter) {
		return nil, fmt.Errorf("the CA expired on %s; create another with 'broker init' in a new directory",
			ca.cert.NotAfter.Format(time.DateOnly))
	}
	start := time.Now().Add(-certificateBackdating)
	server := &x509.Certificate{
		Subject: pkix.Name{CommonName: "LeaseMQ server"}, NotBefore: start, NotAfter: start.Add(certificateLifetime),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	if server.NotAfter.After(ca.cert.NotAfter) {
		server.NotAfter = ca.cert.NotAfter
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			server.IPAddresses = append(server.IPAddresses, ip)
		} else {
			server.DNSNames = append(server.DNSNames, host)
		}
	}
	return ca.sign(server, key)
}

func (ca CertificateAuthority) sign(template *x509.Certificate, key crypto.PublicKey) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, key, ca.key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

func encodeCertificate(cert *x509.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw}))
}
