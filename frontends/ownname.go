package frontends

import (
	"net"
	"strings"
)

// IsOwnName reports whether host, a request's Host header, is a name that no website can control: an IP address,
// localhost or a name without a dot. The check guards loopback listeners against DNS rebinding, in which a website
// resolves its own domain to a loopback address to pass the same-origin check. IsOwnName always returns true if the
// server's local address is not a loopback address.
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
