package command

import (
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// IsSTOMP reports whether address is a stomp:// URL.
func IsSTOMP(address string) bool { return strings.HasPrefix(strings.ToLower(address), "stomp://") }

var urlCredentials = regexp.MustCompile(`(?s)^([\w+]+://)?.*@`)

// redact returns one address without credentials, even if it is not a valid URL.
func redact(address string) string { return urlCredentials.ReplaceAllString(address, "$1") }

// splitAddresses returns the entries of a comma-separated list, without the empty ones.
//
// A password in a URL may contain commas. Everything between a scheme and the "@" that follows it is therefore one entry.
func splitAddresses(list string) (entries []string) {
	parts := strings.Split(list, ",")
	for len(parts) > 0 {
		length := 1
		for i := 1; i < len(parts) && !strings.Contains(parts[i], "://"); i++ {
			if strings.Contains(parts[i], "@") {
				length = i + 1
			}
		}
		if entry := strings.TrimSpace(strings.Join(parts[:length], ",")); entry != "" {
			entries = append(entries, entry)
		}
		parts = parts[length:]
	}
	return entries
}

// parseAddresses returns the distinct base URLs in the value of --admin. Returned errors carry an exit code.
func parseAddresses(list string) (bases []string, _ error) {
	entries := splitAddresses(list)
	if len(entries) == 0 {
		entries = []string{list} // for the error below
	}
	var hasTLS bool
	var exposed string // an entry to which credentials would cross the network unencrypted
	for _, entry := range entries {
		if IsSTOMP(entry) {
			return nil, Failf(ExitUsage, "only pub, receive and topic pub accept a stomp:// address, and not in a list; "+
				"set --admin to a URL such as %s", adminDefault)
		}
		base := entry
		if !strings.Contains(base, "://") {
			base = "http://" + base
		}
		u, err := url.Parse(base)
		isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
		if !isHTTP || strings.Trim(u.Host, ",") == "" {
			return nil, Failf(ExitUsage, "--admin %q is not a URL such as %s", redact(entry), adminDefault)
		}
		if u.Scheme == "https" {
			hasTLS = true
		} else if !isLoopback(u.Hostname()) {
			exposed = entry
		}
		if base = strings.TrimSuffix(base, "/"); !slices.Contains(bases, base) {
			bases = append(bases, base)
		}
	}
	if hasTLS && exposed != "" {
		return nil, Failf(ExitUsage, "--admin lists %q among https:// addresses, so a failover would send the "+
			"credentials unencrypted; start every address with https://", redact(exposed))
	}
	return bases, nil
}

func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || (err == nil && ip.IsLoopback())
}
