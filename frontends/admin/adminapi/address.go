package adminapi

import "net/netip"

// Address returns the admin address to show for a node, given its listeners' addresses by name. That is the plain
// listener's address, or the TLS listener's URL if other machines can reach only that one.
func Address(listeners map[string]string) string {
	if !isExternal(listeners["admin"]) && isExternal(listeners["admin_tls"]) {
		return "https://" + listeners["admin_tls"]
	}
	return listeners["admin"]
}

func isExternal(address string) bool {
	parsed, err := netip.ParseAddrPort(address)
	return err == nil && !parsed.Addr().IsLoopback()
}
