package serve

import (
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/textfile"
	"github.com/leasemq/broker/plugins"
)

// printBanner shows how to connect to the node. It prints nothing if the log format is JSON.
func printBanner(w io.Writer, version string, cfg configs.Config, list []plugins.Plugin, bound map[string]string) {
	if cfg.Log.Format == "json" {
		return
	}
	fmt.Fprintf(w, "\nLeaseMQ %s is ready; %s %s.\n\n", version, roleText(cfg), storageText(cfg))
	tlsHost := certifiedHost(cfg)
	var t command.Table
	for _, p := range list {
		title := "  " + strings.ToUpper(p.Name())
		for _, line := range bannerLines(p, bound, tlsHost) {
			t.Add(title, line)
			title = ""
		}
	}
	var urls []string
	for _, path := range []string{"/console/", "/metrics", "/readyz?verbose", "/api/v1/queues"} {
		if path != "/console/" || cfg.Admin.Console {
			urls = append(urls, "http://"+reachable(bound["admin"])+path)
		}
	}
	t.Add("  Admin", strings.Join(urls, "  "))
	if addr := bound["admin_tls"]; addr != "" {
		t.Add("", "https://"+withHost(addr, tlsHost)+"/")
	}
	if addr := bound["metrics"]; addr != "" {
		t.Add("  Metrics", "http://"+reachable(addr)+"/metrics")
	}
	t.Add()
	_ = t.Write(w) // ignore the error: failing to print the banner must not stop the node
}

// bannerLines returns a plugin's entry in the banner, or nil if it has no open listeners.
func bannerLines(p plugins.Plugin, bound map[string]string, tlsHost string) (lines []string) {
	frontend, ok := p.(plugins.Frontend)
	if !ok {
		return nil
	}
	addrs := map[string]string{}
	for _, l := range frontend.Listeners() {
		addr := reachable(bound[l.Name])
		if l.TLS {
			addr = withHost(bound[l.Name], tlsHost)
		}
		if addr != "" {
			addrs[l.Name] = addr
			if l.Name != p.Name() {
				addr += " (" + l.Name + ")"
			}
			lines = append(lines, addr)
		}
	}
	if custom, ok := p.(plugins.BannerProvider); ok && len(addrs) > 0 {
		return custom.Banner(addrs)
	}
	return lines
}

// roleText returns the first half of the banner's sentence about storage, such as "messages are kept". The text depends
// on the node's role. storageText returns the second half, such as "in memory".
func roleText(cfg configs.Config) string {
	switch {
	case cfg.Cluster.Witness:
		return fmt.Sprintf("node %s is a witness and stores the replication log", cfg.Node.Name)
	case cfg.Clustered():
		return fmt.Sprintf("node %s serves clients once the cluster has a primary; messages are kept", cfg.Node.Name)
	}
	return "messages are kept"
}

// storageText describes where data is stored, and whether acknowledged writes can be lost.
func storageText(cfg configs.Config) string {
	switch {
	case cfg.Storage.InMemory:
		return "in memory"
	case cfg.Storage.Sync != "commit":
		return fmt.Sprintf("in %s; writes are acknowledged before fsync (storage.sync is %s)",
			cfg.Storage.Dir, cfg.Storage.Sync)
	}
	return "in " + cfg.Storage.Dir
}

// certifiedHost returns the name under which other machines most likely reach the TLS listeners. Clients accept only
// the names in the certificate, so it returns 127.0.0.1 if that has no other.
func certifiedHost(cfg configs.Config) string {
	pair, err := textfile.ReadKeyPair(cfg.TLS.CertFile, cfg.TLS.KeyFile)
	if err != nil || pair.Leaf == nil {
		return "127.0.0.1"
	}
	machine, _ := os.Hostname()
	own := []string{cfg.Node.AdvertiseHost}
	if cfg.Clustered() { // the other lists also name the other brokers
		own = append(own, cfg.Cluster.Advertise, machine)
	}
	hosts := slices.Concat(own, cfg.AllowedHosts, pair.Leaf.DNSNames)
	for _, ip := range pair.Leaf.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	for _, host := range append(hosts, machine) {
		local := host == "localhost" || net.ParseIP(host).IsLoopback()
		if !local && !strings.Contains(host, "*") && pair.Leaf.VerifyHostname(host) == nil {
			return host
		}
	}
	return "127.0.0.1"
}

// reachable returns an address that a local client can dial.
func reachable(addr string) string { return withHost(addr, "127.0.0.1") }

// withHost replaces a wildcard host in addr, such as 0.0.0.0.
func withHost(addr, host string) string {
	bound, port, err := net.SplitHostPort(addr)
	if err == nil && net.ParseIP(bound).IsUnspecified() {
		return net.JoinHostPort(host, port)
	}
	return addr
}
