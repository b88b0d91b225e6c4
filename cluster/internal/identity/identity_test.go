package identity_test

import (
	"bytes"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster/internal/identity"
)

const secret = "0123456789abcdef"

func node(t *testing.T, secret, cluster, name string) *identity.Identity {
	t.Helper()
	id, err := identity.New([]byte(secret), cluster, name)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// handshake performs a TLS handshake and returns the errors of both sides.
func handshake(server, client *tls.Config) error {
	a, b := net.Pipe()
	defer a.Close()
	defer b.Close()
	done := make(chan error, 1)
	go func() {
		s := tls.Server(a, server)
		err := s.Handshake()
		if err == nil {
			_, err = s.Write([]byte{1}) // give the client something to read; in TLS 1.3, only a read reveals a rejection
		}
		if err != nil {
			a.Close()
		}
		done <- err
	}()
	c := tls.Client(b, client)
	err := c.Handshake()
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	if err != nil {
		b.Close()
	}
	return errors.Join(err, <-done)
}

func TestSharedSecretAuthenticatesNodes(t *testing.T) {
	a, b := node(t, secret, "c", "a"), node(t, secret, "c", "b-1.x_y")
	client := a.Client()
	client.ServerName = "b-1.x_y"
	if err := handshake(b.Server(), client); err != nil {
		t.Error(err)
	}
	client.ServerName = "c"
	if err := handshake(b.Server(), client); err == nil {
		t.Error("the certificate of node b was accepted for the name c")
	}
	if !bytes.Equal(a.GossipKeys()[0], b.GossipKeys()[0]) || len(a.GossipKeys()[0]) != 32 {
		t.Error("two nodes of one cluster must derive the same 32-byte gossip key")
	}
}

func TestWrongSecretOrClusterIsRejected(t *testing.T) {
	a := node(t, secret, "c", "a")
	for name, other := range map[string]*identity.Identity{
		"another secret": node(t, secret+"x", "c", "b"), "another cluster": node(t, secret, "d", "b"),
	} {
		client := other.Client()
		client.ServerName = "a"
		if err := handshake(a.Server(), client); err == nil {
			t.Errorf("%s: accepted as a client", name)
		}
		client = a.Client()
		client.ServerName = "b"
		if err := handshake(other.Server(), client); err == nil {
			t.Errorf("%s: accepted as a server", name)
		}
		if bytes.Equal(a.GossipKeys()[0], other.GossipKeys()[0]) {
			t.Errorf("%s: derived the same gossip key as the real cluster", name)
		}
	}
	plain := a.Client()
	plain.ServerName = "a"
	plain.Certificates = nil
	if err := handshake(a.Server(), plain); err == nil {
		t.Error("a peer without a certificate was accepted")
	}
}

// A secret rotation has several steps. Two nodes can connect only if they are at the same step or at adjacent steps.
func TestOnlyAdjacentRotationStepsConnect(t *testing.T) {
	const next = "fedcba9876543210"
	var steps []*identity.Identity
	for _, s := range [][2]string{{secret, ""}, {secret, next}, {next, secret}, {next, next}} {
		id, err := identity.New([]byte(s[0]), "c", "a", []byte(s[1]))
		if err != nil {
			t.Fatal(err)
		}
		steps = append(steps, id)
	}
	for i, a := range steps {
		for j, b := range steps {
			client := b.Client()
			client.ServerName = "a"
			want := max(i-j, j-i) <= 1
			if err := handshake(a.Server(), client); (err == nil) != want {
				t.Errorf("server at step %d, client at step %d: got error %v, want success: %t", i, j, err, want)
			}
		}
	}
	before, during, after := steps[0], steps[2], steps[3]
	if got := during.Fingerprints(); !slices.Equal(got, append(after.Fingerprints(), before.Fingerprints()...)) || got[0] == got[1] {
		t.Errorf("got fingerprints %q, want those of the new and the old secret", got)
	}
	if !slices.EqualFunc(during.GossipKeys(), append(after.GossipKeys(), before.GossipKeys()...), bytes.Equal) {
		t.Error("the gossip keys are not those of the new and the old secret")
	}
}

func TestSecretFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	write := func(text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(" " + secret + "\n")
	if got, err := identity.ReadSecret(path); err != nil || string(got) != secret {
		t.Errorf("ReadSecret = %q, %v, want the secret without surrounding white space", got, err)
	}
	for _, bad := range []string{"", "short\n", strings.Repeat("x", identity.MaxSecretBytes+1)} {
		write(bad)
		if _, err := identity.ReadSecret(path); err == nil {
			t.Errorf("a secret of %d bytes was accepted", len(bad))
		}
	}
	if _, err := identity.ReadSecret(path + "x"); err == nil {
		t.Error("a missing file was accepted")
	}
	if _, err := identity.New([]byte("short"), "c", "a"); err == nil {
		t.Error("a short secret was accepted")
	}
}
