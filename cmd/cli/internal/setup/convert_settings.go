package setup

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/configs"
)

// The names in a node's directory.
const (
	configFile        = "broker.yaml"
	clusterSecretFile = "cluster-secret"
	adminTokenFile    = "admin-token"
	adminEnvFile      = "admin.env"
	dataDir           = "data"
)

const witnessComment = "# $CONFIG_DIR stands for the directory of this file. A witness serves no clients.\n"

// loopbackURL matches a URL that means another server on each machine.
var loopbackURL = regexp.MustCompile(`(?i)://([^/@]*@)?(localhost|127\.[\d.]+|\[::1\])([:/]|$)`)

// witnessSettings adds to witness those of a broker's settings that a witness uses. Users and roles reach it through
// the cluster.
func witnessSettings(broker, witness configs.Config) configs.Config {
	keys := []string{
		"listen", "dev", "allowed_hosts", "tls", "cluster", "log", "admin.listen", "admin.tls_listen",
		"admin.metrics_listen", "admin.console", "admin.tokens",
	}
	for _, f := range broker.Fields() {
		section, _, _ := strings.Cut(f.Key, ".")
		if slices.Contains(keys, f.Key) || slices.Contains(keys, section) {
			witness.Adopt(f, broker)
		}
	}
	for _, name := range []string{"admin", "admin_tls", "metrics"} {
		if listener, ok := broker.Listeners[name]; ok {
			witness.Listeners[name] = listener
		}
	}
	return witness
}

// dropStandaloneSettings resets the settings that a cluster refuses, or that describe only the old broker.
func (c *conversion) dropStandaloneSettings(config *configs.Config, defaults configs.Config) {
	const synced = "a cluster acknowledges a write once two nodes have it on disk; see cluster.ack"
	const ownSecret = "the cluster has a new secret"
	reasons := map[string]string{
		"chaos":                     "it needs a standalone broker",
		"storage.in_memory":         "a cluster stores its data on disk",
		"storage.shared":            "each node has its own data directory",
		"storage.sync":              synced,
		"storage.sync_interval":     synced,
		"node.advertise_host":       "each broker advertises its own host",
		"mqtt.import_retained":      "the retained messages move with the data",
		"cluster.secret":            ownSecret,
		"cluster.secret_file":       ownSecret,
		"cluster.extra_secret_file": ownSecret,
	}
	for _, f := range config.Fields() {
		if reason, ok := reasons[f.Key]; ok && f.Differs(*config, defaults) {
			config.Adopt(f, defaults)
			c.notef("%s was left out, because %s.", f.Key, reason)
		}
	}
}

// copyFiles adds the files that the settings name to those of the node, and points the settings to the copies. They
// are all in one directory, so that it can be moved or installed as a whole.
func (c *conversion) copyFiles(config *configs.Config, n initNode, files map[string]string) (err error) {
	copies := map[string]string{} // names by original path
	if c.certificates.ca != "" {
		copies[filepath.Join(c.source.dir, CAFile)] = CAFile
	}
	config.ReplaceStrings(func(f configs.Field, key, value string) string {
		switch {
		case key == "storage.dir", key == "tls.cert_file", key == "tls.key_file":
			return value // addClusterSettings replaces these
		case key == "log.audit_file":
			return c.auditFile(value)
		case !f.IsPath() && !strings.HasPrefix(value, configDirPrefix):
			if !n.Local() && loopbackURL.MatchString(value) {
				c.notef("%s has a loopback address, which now means the machine of each broker.", key)
			}
			return value
		}
		path, findErr := c.source.find(key, value)
		if findErr != nil {
			err = errors.Join(err, findErr)
			return value
		}
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			c.notef("%s names the directory %s, which was not copied. Each broker needs it.", key, path)
			return path
		}
		text, readErr := readForCopy(key, path)
		if readErr != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w; run this command as a user who can read it", key, readErr))
			return value
		}
		if copies[path] == "" || copies[path] == CAFile && files[CAFile] != text {
			copies[path] = freeName(path, files)
			files[copies[path]] = text
		}
		return configDirPrefix + copies[path]
	})
	return err
}

// readForCopy returns what a node gets of the file that a setting names.
func readForCopy(key, path string) (string, error) {
	if strings.HasSuffix(key, "ca_file") {
		return readCertificatesOnly(path)
	}
	text, err := os.ReadFile(path)
	return string(text), err
}

// freeName returns a name for the copy of a file that no other file of the node has, whatever its case.
func freeName(path string, files map[string]string) string {
	taken := []string{configFile, adminTokenFile, adminEnvFile, dataDir, CAFile, caKeyFile, serverFile, serverKeyFile}
	taken = slices.AppendSeq(taken, maps.Keys(files))
	base := strings.TrimLeft(filepath.Base(path), ".") // a shell's * would skip a hidden file
	name := base
	for i := 2; slices.ContainsFunc(taken, func(t string) bool { return strings.EqualFold(t, name) }); i++ {
		name = fmt.Sprint(i, "-", base)
	}
	return name
}

// auditFile returns a path for the audit log that the node shares neither with another node nor with the old broker's
// directory.
func (c *conversion) auditFile(path string) string {
	sharesMachine := slices.ContainsFunc(c.Nodes, func(other initNode) bool { return other.PortOffset != 0 })
	if filepath.IsAbs(path) && !sharesMachine && !c.source.contains(path) {
		c.notef("log.audit_file needs the directory %s on each node.", filepath.Dir(path))
		return path
	}
	c.notef("log.audit_file is now in the directory of each node.")
	return configDirPrefix + filepath.Base(path)
}

// moveListeners binds the listeners to the node's machine, and to other ports if it shares that machine.
func (c *conversion) moveListeners(config *configs.Config, n initNode) error {
	if n.PortOffset != 0 {
		if err := errors.Join(config.ApplyOptIn(false), moveExtraPorts(config, n.PortOffset)); err != nil {
			return err
		}
	}
	config.Listen = c.moveHost("listen", config.Listen, n)
	config.ReplaceStrings(func(f configs.Field, key, value string) string {
		if f.Address == "" || !serves(*config, n, f) {
			return value
		}
		host, port, ok := splitAddress(value)
		if !ok {
			return value // the final check reports it
		}
		if port != 0 {
			port += n.PortOffset
		}
		return net.JoinHostPort(c.moveHost(key, host, n), strconv.Itoa(port))
	})
	return nil
}

// moveHost replaces an address of the old machine with the node's.
func (c *conversion) moveHost(key, host string, n initNode) string {
	if host == "" || isLoopback(host) || net.ParseIP(strings.Trim(host, "[]")).IsUnspecified() || n.Local() {
		return host
	}
	c.notef("%s now has the host of each node instead of %s.", key, host)
	return n.Host
}

// moveExtraPorts shifts sqs.extra_ports, and renames the settings of their listeners.
func moveExtraPorts(config *configs.Config, offset int) error {
	ports := extraPorts(*config)
	if len(ports) == 0 {
		return nil
	}
	before := maps.Clone(config.Listeners)
	for _, port := range ports {
		delete(config.Listeners, fmt.Sprint("sqs_", port))
	}
	var moved []string
	for _, port := range ports {
		moved = append(moved, strconv.Itoa(port+offset))
		if listener, ok := before[fmt.Sprint("sqs_", port)]; ok {
			config.Listeners[fmt.Sprint("sqs_", port+offset)] = listener
		}
	}
	return config.Set("sqs.extra_ports", strings.Join(moved, ","))
}

func extraPorts(config configs.Config) (ports []int) {
	for text := range strings.SplitSeq(settingText(config, "sqs.extra_ports"), ",") {
		if port, err := strconv.Atoi(text); err == nil {
			ports = append(ports, port)
		}
	}
	return ports
}

// settingText returns the value of a setting, or "" if this binary lacks its plugin.
func settingText(config configs.Config, key string) string {
	for _, f := range config.Fields() {
		if f.Key == key {
			return f.Text(config)
		}
	}
	return ""
}

// addClusterSettings makes the configuration that of the node n.
func (c *conversion) addClusterSettings(config *configs.Config, n initNode) {
	config.Storage.Dir = configDirPrefix + dataDir
	config.Node.Name = n.Name
	config.Node.AdvertiseHost = n.AdvertiseHost()

	s := &config.Cluster
	s.Name = c.clusterName
	s.Witness = n.Witness
	s.SecretFile = configDirPrefix + clusterSecretFile
	s.Join = nil
	hosts := slices.Clone(c.Hosts)
	for _, member := range c.Nodes {
		s.Join = append(s.Join, member.Address(7946))
		hosts = append(hosts, member.Host)
	}
	s.Advertise = n.Advertise()
	s.Listen = n.ClusterListen(6222)
	s.GossipListen = n.ClusterListen(7946)
	s.RelayListen = n.ClusterListen(7947)
	config.AllowedHosts = appendHosts(config.AllowedHosts, remoteNames(hosts)...)

	if c.newToken {
		name := "cluster"
		for slices.ContainsFunc(config.Admin.Tokens, func(t configs.AdminToken) bool { return t.Name == name }) {
			name += "-admin"
		}
		token := configs.AdminToken{Name: name, Role: "admin", SecretFile: configDirPrefix + adminTokenFile}
		config.Admin.Tokens = append(config.Admin.Tokens, token)
		if !c.source.config.Admin.AuthRequired() {
			c.notef("The admin API now requires a login. %s has a new token for it.", adminEnvFile)
		}
	}

	if c.certificates.of(n).Cert != "" {
		config.TLS.CertFile = configDirPrefix + serverFile
		config.TLS.KeyFile = configDirPrefix + serverKeyFile
	} else if n.Witness && c.certificates.leaf != nil {
		config.TLS = configs.TLS{}
		config.Admin.TLSListen = ""
		delete(config.Listeners, "admin_tls")
		c.notef("The witness has no TLS listener. To monitor it over TLS, give it a certificate of its own.")
	}
	if base := settingText(*config, "sqs.url_base"); base != "" {
		c.notef("sqs.url_base is still %s, so that address must lead to the cluster.", base)
	}
}

// A nodeListener is a port that a node opens to clients or administrators.
type nodeListener struct {
	key, host string
	port      int
}

// listenersOf returns a node's listeners, except those for other nodes.
func listenersOf(config configs.Config, n initNode) (listeners []nodeListener) {
	config = config.With()
	_ = config.ApplyOptIn(false) // the final check reports an error
	for _, f := range config.Fields() {
		if f.Address == "" || !serves(config, n, f) {
			continue
		}
		address, _ := config.Resolve(f.Text(config))
		host, port, ok := splitAddress(address)
		if !ok {
			continue
		}
		listeners = append(listeners, nodeListener{f.Key, host, port})
		if f.Key == "sqs.listen" {
			for _, port := range extraPorts(config) {
				listeners = append(listeners, nodeListener{"sqs.extra_ports", host, port})
			}
		}
	}
	return listeners
}

// serves reports whether a node runs the part that a listener's address belongs to.
func serves(config configs.Config, n initNode, f configs.Field) bool {
	if f.Section == "" {
		return true
	}
	return !n.Witness && (len(config.Frontends) == 0 || slices.Contains(config.Frontends, f.Section))
}

// checkPorts returns an error if two nodes on one machine would need the same port.
func (c *conversion) checkPorts() error {
	type use struct{ node, key string }
	used := map[string]use{}
	for i, n := range c.Nodes {
		listeners := listenersOf(c.configs[i], n)
		for _, port := range []int{6222, 7946, 7947} {
			listeners = append(listeners, nodeListener{key: "the cluster", port: port + n.PortOffset})
		}
		for _, l := range listeners {
			place := fmt.Sprint(n.Host, " ", l.port)
			if n.Local() {
				place = strconv.Itoa(l.port)
			}
			other, taken := used[place]
			if taken && l.port != 0 && (other.node != n.Name || l.host == "") {
				return fmt.Errorf("port %d is needed for %s on node %s, and for %s on node %s; change a port in %s",
					l.port, other.key, other.node, l.key, n.Name, c.source.path)
			}
			used[place] = use{n.Name, l.key}
		}
	}
	return nil
}

// splitAddress parses HOST:PORT, :PORT or PORT.
func splitAddress(address string) (host string, port int, ok bool) {
	host, text, err := net.SplitHostPort(address)
	if err != nil {
		text = address
	}
	port, err = strconv.Atoi(text)
	return host, port, err == nil
}

func isLoopback(host string) bool {
	return host == "localhost" || net.ParseIP(strings.Trim(host, "[]")).IsLoopback()
}
