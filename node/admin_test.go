package node_test

import (
	"crypto/tls"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
)

func TestAdminCertificateNeedsARole(t *testing.T) {
	ca := newAuthority(t, "devices")
	files := tlsFiles(t, ca, 1)
	files.ClientCAFile = filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(files.ClientCAFile, ca.pem(), 0o600); err != nil {
		t.Fatal(err)
	}
	n, err := broker.Run(t.Context(), withListeners(files, "0.0.0.0"), withListenerSettings("sqs_tls", configs.Listener{Identity: "certificate"}))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	_, port, _ := net.SplitHostPort(n.Addr("admin_tls"))
	expect := func(name string, status int) {
		t.Helper()
		cert, err := tls.X509KeyPair(ca.issueTo(t, name, 2))
		if err != nil {
			t.Fatal(err)
		}
		res, err := ca.client(cert).Get("https://127.0.0.1:" + port + "/api/v1/queues")
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if res.StatusCode != status {
			t.Errorf("a request with the certificate of user %s returned status %s, want %d", name, res.Status, status)
		}
	}
	expect("ann", 403)
	next := n.Config()
	// A role applies to a certificate only if the name has the prefix "cert:". The certificate of sensor-17 therefore
	// gets no role.
	next.Admin.Roles.Monitor = []string{"cert:ann", "sensor-17"}
	if err := n.Reload(next); err != nil {
		t.Fatal(err)
	}
	expect("ann", 200)
	expect("sensor-17", 403)
}
