package frontends

import (
	"net"
	"testing"
)

func TestPlainConnectionHasNoCertificate(t *testing.T) {
	near, far := net.Pipe()
	defer near.Close()
	defer far.Close()
	if IsTLS(near) || PeerCertificate(near) != nil {
		t.Error("a pipe is reported as a TLS connection")
	}
}
