package frontends

import (
	"net"
	"strings"
)

// IsOwnName checks a request's Host header to protect loopback listeners from DNS rebinding. In that attack, a website
// points its own domain at a loopback address, so that the browser lets it call local servers.
//
// If the server's local address is a loopback address, IsOwnName accepts only hosts that no website can own: an IP
// address, localhost or a name without a dot. On any other address, it accepts every host.
func IsOwnName(host string, local net.Addr) bool {
	if tcp, ok := local.(*net.TCPAddr); !ok || !tcp.IP.IsLoopback() {
		return true
	}
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.ToLower(strings.Trim(host, "[]"))
	return !strings.Contains(host, ".") || strings.HasSuffix(host, ".localhost") || net.ParseIP(host) != nil
}
