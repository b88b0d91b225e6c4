package cli

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"regexp"
	"slices"
	"time"
)

// certificateLifetime is the validity period of generated certificates. It is the longest period that Apple's TLS
// clients accept for a certificate from a private CA.
const certificateLifetime = 824 * 24 * time.Hour

func validCertificateHost(host string) bool {
	return net.ParseIP(host) != nil || regexp.MustCompile(`^[\w-]+(\.[\w-]+)*$`).MatchString(host)
}

// withLocalHosts appends this machine's names and addresses to hosts. Lookup failures are ignored.
func withLocalHosts(hosts []string) []string {
	name, _ := os.Hostname()
	local := []string{name, "localhost", "127.0.0.1", "::1"}
	addrs, _ := net.InterfaceAddrs()
	for _, a := range addrs {
		if network, ok := a.(*net.IPNet); ok && network.IP.IsGlobalUnicast() {
			local = append(local, network.IP.String())
		}
	}
	for _, host := range local {
		if validCertificateHost(host) && !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// generateCertificates creates a CA certificate, and a server certificate with its key. It returns a map from file
// names to contents.
//
// The CA's key is discarded, so the CA can never sign another certificate. A client that trusts the CA thus trusts only
// this server.
func generateCertificates(hosts []string) (map[string]string, error) {
	start := time.Now().Add(-time.Hour) // tolerate clients whose clocks are behind
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: "LeaseMQ CA " + rand.Text()[:8]}, IsCA: true, KeyUsage: x509.KeyUsageCertSign,
		NotBefore: start, NotAfter: start.Add(certificateLifetime), BasicConstraintsValid: true,
	}
	server := &x509.Certificate{
		Subject: pkix.Name{CommonName: "LeaseMQ server"}, NotBefore: ca.NotBefore, NotAfter: ca.NotAfter,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			server.IPAddresses = append(server.IPAddresses, ip)
		} else {
			server.DNSNames = append(server.DNSNames, host)
		}
	}
	ca, caKey, err := issueCertificate(ca, nil, nil)
	if err != nil {
		return nil, err
	}
	server, key, err := issueCertificate(server, ca, caKey)
	if err != nil {
		return nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	encode := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	return map[string]string{
		"ca.pem":         encode("CERTIFICATE", ca.Raw),
		"server.pem":     encode("CERTIFICATE", server.Raw),
		"server-key.pem": encode("PRIVATE KEY", keyDER),
	}, err
}

// issueCertificate creates a key and its certificate. If issuer is nil, the certificate is self-signed.
func issueCertificate(template, issuer *x509.Certificate, issuerKey *ecdsa.PrivateKey) (*x509.Certificate, *ecdsa.PrivateKey, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	if issuer == nil {
		issuer, issuerKey = template, key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer, &key.PublicKey, issuerKey)
	if err != nil {
		return nil, nil, err
	}
	cert, err := x509.ParseCertificate(der)
	return cert, key, err
}
