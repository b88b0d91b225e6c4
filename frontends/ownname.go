package frontends

import (
	"net"
	"strings"
)

// IsOwnName checks a request's Host header to protect loopback listeners from DNS rebinding. In that attack, a website
// points its own domain at a loopback address, so that the browser lets the site's scripts call local servers.
//
// The local argument is the listener's address. If it is not a loopback address, every host is accepted. On a loopback
// address, IsOwnName accepts only hosts that no website can own: an IP address, a name without a dot, a name in a
// domain for local use, or an endpoint of Amazon SQS.
func IsOwnName(host string, local net.Addr) bool {
	if tcp, ok := local.(*net.TCPAddr); !ok || !tcp.IP.IsLoopback() {
		return true
	}
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.ToLower(strings.Trim(host, "[]"))
	for _, domain := range []string{".localhost", ".localdomain", ".internal", ".svc.cluster.local", ".localhost.localstack.cloud"} {
		if strings.HasSuffix("."+host, domain) {
			return true
		}
	}
	return !strings.Contains(host, ".") || net.ParseIP(host) != nil || isAmazonEndpoint(host)
}

// isAmazonEndpoint reports whether host is an endpoint of Amazon SQS. Users may redirect such a name to the broker with
// a proxy or a hosts file. Other Amazon host names do not count, because some, such as those of S3 buckets, can serve
// an attacker's web page.
func isAmazonEndpoint(host string) bool {
	for _, domain := range []string{".amazonaws.com", ".amazonaws.com.cn", ".api.aws"} {
		if name, ok := strings.CutSuffix(host, domain); ok {
			first, rest, _ := strings.Cut(name, ".")
			isRegion := strings.IndexByte(rest, '-') == 2 && !strings.HasPrefix(rest, "s3") && !strings.Contains(rest, ".")
			return (first == "sqs" || first == "sqs-fips") && isRegion || rest == "queue" || name == "queue"
		}
	}
	return false
}
