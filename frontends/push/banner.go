package push

import "strings"

// Banner formats the addresses of the listeners from [Config.Listeners] for the startup banner.
func Banner(name, webSocketPath string, addrs map[string]string) []string {
	var parts []string
	for _, l := range []struct{ suffix, scheme, path string }{
		{"", "", ""}, {"_ws", "ws://", webSocketPath}, {"_tls", "tls ", ""}, {"_ws_tls", "wss://", webSocketPath},
	} {
		if addr := addrs[name+l.suffix]; addr != "" {
			parts = append(parts, l.scheme+addr+l.path)
		}
	}
	return []string{strings.Join(parts, "  ")}
}
