package setup

import (
	"crypto/tls"
	"crypto/x509"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker"
)

func TestWitnessCannotPoseAsABroker(t *testing.T) {
	dir := t.TempDir()
	nodes, err := planCluster([]string{"a.example.org", "10.0.0.2", "c.example.org"}, true)
	if err != nil {
		t.Fatal(err)
	}
	files, _, err := generateSetup(dir, certificateHosts([]string{"mq.example.org"}, nodes), nodes, nil, broker.Standard())
	if err == nil {
		err = CreateFiles(dir, files)
	}
	if err != nil {
		t.Fatal(err)
	}
	if files[filepath.Join("c", "server-key.pem")] == files[filepath.Join("a", "server-key.pem")] {
		t.Error("the witness has the key of the brokers")
	}
	path := filepath.Join(dir, "c", serverFile)
	first, err := tls.LoadX509KeyPair(path, filepath.Join(dir, "c", "server-key.pem"))
	if err != nil {
		t.Fatal(err)
	}
	renewed, err := renewCertificates(dir, filepath.Join(dir, caKeyFile), []string{"new.example.org"})
	if err != nil || renewed[path] == nil {
		t.Fatalf("renewed %v with error %v, want the witness among them", renewed, err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(files[CAFile]))
	for _, cert := range []*x509.Certificate{first.Leaf, renewed[path]} {
		for _, host := range []string{
			"c.example.org", "a.example.org", "10.0.0.2", "mq.example.org", "new.example.org", "localhost", "127.0.0.1",
		} {
			_, err := cert.Verify(x509.VerifyOptions{Roots: roots, DNSName: host})
			if want := host == "c.example.org"; (err == nil) != want {
				t.Errorf("verifying the witness as %s: %v, want success: %v", host, err, want)
			}
		}
	}
}
