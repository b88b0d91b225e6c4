package frontends

import (
	"net"
	"path"
	"strings"
)

// IsOwnName checks a request's Host header to protect a listener without authentication from DNS rebinding. In that
// attack, a website points its own domain at the broker's address, so that the browser lets the site's scripts call it.
//
// IsOwnName accepts the hosts that match one of the allowed patterns, such as *.example.org. Otherwise it accepts only
// hosts that no website can own: an IP address, a name without a dot, a name in a domain for local use, a name on a
// Compose network, or an endpoint of Amazon SQS.
func IsOwnName(host string, allowed []string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.ToLower(strings.Trim(host, "[]"))
	if IsListedName(host, allowed) {
		return true
	}
	for _, domain := range []string{
		".localhost", ".localdomain", ".internal", ".default", ".svc", ".cluster.local", ".localhost.localstack.cloud",
	} {
		if strings.HasSuffix("."+host, domain) {
			return true
		}
	}
	// Top-level domains consist of letters or start with "xn--". A network such as shop_default is therefore not one.
	last := host[strings.LastIndexByte(host, '.')+1:]
	local := strings.ContainsAny(last, "_-") && !strings.HasPrefix(last, "xn--")
	return local || last == host || net.ParseIP(host) != nil || isAmazonEndpoint(host)
}

// IsLANName complements [IsOwnName]. It reports whether host is a name on the local network, such as raspberrypi.local, and
// the connection's local address is not a loopback address.
//
// No website can own such a name, but any machine on the network can claim one, and point it at 127.0.0.1 to reach a
// listener that is otherwise closed to it.
func IsLANName(host string, local net.Addr) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.TrimSuffix(strings.ToLower(host), ".") // service discovery returns names with a final dot
	if address, ok := local.(*net.TCPAddr); !ok || address.IP.IsLoopback() {
		return false
	}
	return strings.HasSuffix(host, ".local") || strings.HasSuffix(host, ".home.arpa")
}

// IsListedName reports whether a host name without a port matches one of the patterns, such as *.example.org.
func IsListedName(name string, patterns []string) bool {
	for _, pattern := range patterns {
		if ok, _ := path.Match(strings.ToLower(pattern), strings.ToLower(name)); ok {
			return true
		}
	}
	return false
}

// isAmazonEndpoint reports whether host is an endpoint of Amazon SQS or SNS. Users may redirect such a name to the broker with
// a proxy or a hosts file. Other Amazon host names do not count, because some, such as those of S3 buckets, can serve
// an attacker's web page.
func isAmazonEndpoint(host string) bool {
	for _, domain := range []string{".amazonaws.com", ".amazonaws.com.cn", ".api.aws"} {
		if name, ok := strings.CutSuffix(host, domain); ok {
			first, rest, _ := strings.Cut(name, ".")
			isRegion := strings.IndexByte(rest, '-') == 2 && !strings.HasPrefix(rest, "s3") &&
				!strings.Contains(rest, ".")
			regional := (first == "sqs" || first == "sqs-fips" || first == "sns") && isRegion
			return regional || rest == "queue" || name == "queue"
		}
	}
	return false
}
