package setup

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"io"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli/internal/command"
)

// certify returns a certificate without alternative names, and its key.
func certify(t *testing.T, issuer CertificateAuthority, name string, isCA bool) (CertificateAuthority, KeyPair) {
	t.Helper()
	key, keyPEM, err := generateKey()
	if err != nil {
		t.Fatal(err)
	}
	cert, err := issuer.sign(&x509.Certificate{
		Subject: pkix.Name{CommonName: name}, IsCA: isCA, BasicConstraintsValid: true,
		NotBefore: issuer.cert.NotBefore, NotAfter: issuer.cert.NotAfter,
	}, key.Public())
	if err != nil {
		t.Fatal(err)
	}
	return CertificateAuthority{cert, key}, KeyPair{encodeCertificate(cert), keyPEM}
}

func TestClientsOfAnIntermediateCAKeepWorking(t *testing.T) {
	root, _, err := GenerateCA()
	if err != nil {
		t.Fatal(err)
	}
	intermediate, ca := certify(t, root, "Intermediate CA", true)
	_, server := certify(t, intermediate, "mq.example.org", false)
	from := t.TempDir()
	err = CreateFiles(from, map[string]string{
		configFile: "tls: { cert_file: $CONFIG_DIR/server.pem, key_file: $CONFIG_DIR/server-key.pem }\n",
		CAFile:     ca.Cert, caKeyFile: ca.Key, serverFile: server.Cert + ca.Cert, serverKeyFile: server.Key,
	})
	if err != nil {
		t.Fatal(err)
	}
	nodes, err := planCluster([]string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}, true)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	roots := x509.NewCertPool()
	roots.AddCert(root.cert)
	verify := func(step string) {
		for node, host := range map[string]string{"a": "mq.example.org", "b": "10.0.0.2", "c": "10.0.0.3"} {
			pair, err := tls.LoadX509KeyPair(filepath.Join(dir, node, serverFile), filepath.Join(dir, node, serverKeyFile))
			if err != nil {
				t.Fatal(err)
			}
			options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), DNSName: host}
			options.Intermediates.AppendCertsFromPEM([]byte(encodeChain(pair.Certificate[1:])))
			if _, err := pair.Leaf.Verify(options); err != nil {
				t.Errorf("node %s after the %s: %v", node, step, err)
			}
		}
	}

	if err := convert(io.Discard, convertOptions{From: from, Dir: dir, Nodes: nodes}, broker.Standard()); err != nil {
		t.Fatal(err)
	}
	verify("conversion")

	renew := newCertRenewCommand(command.Streams{Out: io.Discard, Err: io.Discard})
	renew.SetArgs([]string{dir})
	if err := renew.ExecuteContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	verify("renewal")
}

func TestPackageDataDirectoryIsNotGuessed(t *testing.T) {
	empty := t.TempDir()
	configured := t.TempDir()
	service := t.TempDir()
	for _, dir := range []string{configured, service} {
		if err := CreateFiles(dir, map[string]string{"LOCK": ""}); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct{ configured, service, want string }{
		{"", service, service},
		{empty, service, service},
		{service, service, service},
		{configured, empty, configured},
		{configured, service, ""},
	} {
		if got := chooseDataDir(c.configured, c.service); got != c.want {
			t.Errorf("chooseDataDir(%q, %q) = %q, want %q", c.configured, c.service, got, c.want)
		}
	}
}
