package setup

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/passwd"
)

// DefaultInitDir is where "broker init" writes, and "broker cert renew" reads, if no directory is given.
const DefaultInitDir = "leasemq"

// NewInitCommand returns the command "broker init".
func NewInitCommand(std command.Streams, list []plugins.Plugin) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "init [DIR]",
		Short: "Write a secured configuration for a broker or a cluster",
		Long: "Writes broker.yaml, users, an ACL, an SQS access key, a CA and a TLS certificate to DIR, by default\n" +
			"./" + DefaultInitDir + ". Only the owner can read the files. " +
			"If any of them already exists, nothing is changed.\n\n" +
			"With --cluster, writes a directory for each of three nodes: the brokers a and b, and the witness c.\n" +
			"Prints the commands that start them, and the ports to open.\n\n" +
			"The CA and all credentials are new, unless --from names the directory of a standalone broker. The cluster\n" +
			"then keeps that broker's CA, users, access keys, tokens and settings. That directory is not changed.",
		Example: "  broker init /etc/leasemq --host mq.example.org\n" +
			"  broker init --frontends sqs,mqtt\n" +
			"  broker init --cluster\n" +
			"  broker init --cluster --nodes 10.0.0.1,10.0.0.2,10.0.0.3 --host mq.example.org\n" +
			"  broker init cluster --cluster --from leasemq --nodes 10.0.0.1,10.0.0.2,10.0.0.3",
		Args: cobra.MaximumNArgs(1),
	}
	hosts := cmd.Flags().StringSlice("host", nil,
		"additional DNS `NAME` or IP address for the certificate, such as a load balancer's")
	frontends := cmd.Flags().StringSlice("frontends", nil,
		"`PROTOCOLS` to serve, separated by commas (default: all)")
	cluster := cmd.Flags().Bool("cluster", false, "configure a cluster of three nodes")
	machines := cmd.Flags().StringSlice("nodes", nil,
		"DNS names or IP addresses of the cluster's three `HOSTS`, separated by commas (default: this machine)")
	noWitness := cmd.Flags().Bool("no-witness", false, "make the cluster's third node a broker")
	from := cmd.Flags().String("from", "",
		"`DIR` with the broker.yaml of a standalone broker, whose credentials and settings the cluster keeps")
	caKey := cmd.Flags().String("ca-key", "",
		"with --from, the `FILE` with the CA's private key (default: "+caKeyFile+" in that directory)")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		converts := cmd.Flags().Changed("from")
		switch {
		case converts && (!*cluster || *from == ""):
			return command.Failf(command.ExitUsage, "--from requires --cluster and a directory")
		case converts && len(*frontends) > 0:
			return command.Failf(command.ExitUsage,
				"--from keeps the broker's protocols; omit --frontends, and edit frontends in the new files instead")
		case !converts && *caKey != "":
			return command.Failf(command.ExitUsage, "--ca-key requires --from")
		}
		if err := checkHosts("--host", *hosts); err != nil {
			return err
		}
		dir, err := initDir(args)
		if err != nil {
			return err
		}
		var nodes []initNode
		switch {
		case *cluster && len(*machines) == 0 && strings.Contains(filepath.Base(dir), ","):
			return command.Failf(command.ExitUsage,
				"%q looks like a list of hosts; put --nodes before it", filepath.Base(dir))
		case *cluster:
			if nodes, err = planCluster(*machines, !*noWitness); err != nil {
				return err
			}
		case len(*machines) > 0 || *noWitness:
			return command.Failf(command.ExitUsage, "--nodes and --no-witness require --cluster")
		}
		if converts {
			return convert(std.Out, convertOptions{From: *from, Dir: dir, CAKey: *caKey, Hosts: *hosts, Nodes: nodes}, list)
		}
		chosen, err := parseFrontends(*frontends, list)
		if err != nil {
			return err
		}
		files, instructions, err := generateSetup(dir, certificateHosts(*hosts, nodes), nodes, chosen, list)
		if err != nil {
			return err
		}
		if err := CreateFiles(dir, files); err != nil {
			return err
		}
		_, err = fmt.Fprint(std.Out, instructions)
		return err
	})
	return cmd
}

// initDir returns the absolute path of the optional DIR argument.
func initDir(args []string) (string, error) {
	if len(args) == 0 {
		return filepath.Abs(DefaultInitDir)
	}
	return filepath.Abs(args[0])
}

// initProtocol describes the listeners of a frontend that "broker init" configures.
type initProtocol struct {
	Section, Title string
	TLSPort        int
	PlainPorts     map[string]int // the listeners that are open by default, by key
}

// parseFrontends checks the value of --frontends by the rules of the setting with that name.
func parseFrontends(names []string, list []plugins.Plugin) ([]string, error) {
	if len(names) == 0 {
		return nil, nil
	}
	c := configs.Default(pluginhost.Sections(list)...)
	set, err := pluginhost.New(c, list, slog.Default())
	if err != nil {
		return nil, err
	}
	if err := errors.Join(c.Set("frontends", strings.Join(names, ",")), c.Check(set.Frontends())); err != nil {
		return nil, command.Fail(command.ExitUsage, err)
	}
	return c.Frontends, nil
}

// initProtocols returns the protocols that are compiled into this binary and, if frontends is not empty, listed in it.
func initProtocols(list []plugins.Plugin, frontends []string) []initProtocol {
	return slices.DeleteFunc([]initProtocol{
		{"sqs", "SQS", 9334, map[string]int{"listen": 9324}},
		{"stomp", "STOMP", 61614, map[string]int{"listen": 61613, "ws_listen": 15674}},
		{"mqtt", "MQTT", 8883, map[string]int{"listen": 1883, "ws_listen": 8083}},
		{"openwire", "OpenWire", 61617, nil},
		{"amqp", "AMQP", 5671, nil},
	}, func(p initProtocol) bool {
		omitted := len(frontends) > 0 && !slices.Contains(frontends, p.Section)
		return omitted || !hasPlugin(list, p.Section)
	})
}

func hasPlugin(list []plugins.Plugin, name string) bool {
	return slices.ContainsFunc(list, func(p plugins.Plugin) bool { return p.Name() == name })
}

// initValues holds what the generated files and instructions depend on.
type initValues struct {
	Dir              string
	Nodes            []initNode
	ClusterName      string
	Frontends        []string // empty for all
	Protocols        []initProtocol
	CertificateHosts string
	HostNames        []string // those by which other machines may know the broker

	AdminPassword, AdminToken, AppPassword, SQSSecret string
}

func (v initValues) servesSQS() bool {
	return slices.ContainsFunc(v.Protocols, func(p initProtocol) bool { return p.Section == "sqs" })
}

// generateSetup returns the files that "broker init" writes, as a map from relative paths to contents. It also returns
// the instructions to print for the user. Without nodes, it configures a standalone broker.
func generateSetup(
	dir string, hosts []string, nodes []initNode, frontends []string, list []plugins.Plugin,
) (files map[string]string, instructions string, err error) {
	if !hasPlugin(list, passwd.New().Name()) {
		return nil, "", errors.New("this binary was built without the passwd plugin, " +
			"which the generated configuration needs")
	}
	ca, root, err := GenerateCA()
	if err != nil {
		return nil, "", fmt.Errorf("generate the CA: %w", err)
	}
	brokers, err := ca.GenerateServer(hosts)
	if err != nil {
		return nil, "", err
	}
	passwords := map[string]string{}
	users := ""
	for _, user := range []string{"admin", "app"} {
		password, line, err := passwd.Generate(user)
		if err != nil {
			return nil, "", err
		}
		passwords[user] = password
		users += line + "\n"
	}
	values := initValues{
		Dir: dir, Nodes: nodes, Frontends: frontends, Protocols: initProtocols(list, frontends),
		CertificateHosts: strings.Join(hosts, ", "),
		ClusterName:      newClusterName(),
		HostNames:        remoteNames(hosts),
		AdminToken:       rand.Text(),
		AdminPassword:    passwords["admin"], AppPassword: passwords["app"], SQSSecret: rand.Text(),
	}

	if len(nodes) == 0 {
		nodes = []initNode{{Host: hosts[0]}}
		instructions = values.standaloneInstructions(nodes[0])
	} else {
		instructions = values.clusterInstructions()
	}
	files = map[string]string{
		CAFile: root.Cert, caKeyFile: root.Key, serverFile: brokers.Cert,
		"admin.env": values.adminEnv(nodes[0]), "app.env": values.appEnv(),
	}
	clusterSecret := newClusterSecret()
	for _, n := range nodes {
		add := func(name, text string) { files[filepath.Join(n.Name, name)] = text }
		add("broker.yaml", values.config(n))
		if n.clustered() {
			add("cluster-secret", clusterSecret+"\n")
			add("admin-token", values.AdminToken+"\n")
		}
		server := brokers
		if n.Witness {
			// A witness often runs in a less trusted place, and must not be able to pose as a broker to clients.
			if server, err = ca.GenerateServer([]string{n.Host}); err != nil {
				return nil, "", err
			}
		}
		add(CAFile, root.Cert)
		add(serverFile, server.Cert)
		add(serverKeyFile, server.Key)
		if n.Witness {
			continue
		}
		add("users", users)
		add("acl", initACL(n))
		if values.servesSQS() {
			add("sqs-secret", values.SQSSecret+"\n")
		}
		if n.clustered() {
			add("admin.env", values.nodeAdminEnv(n))
		}
	}
	return files, instructions, nil
}

// remoteNames returns the hosts by which other machines may know a broker, for allowed_hosts.
func remoteNames(hosts []string) []string {
	return slices.DeleteFunc(slices.Clone(hosts), func(host string) bool {
		return host == "localhost" || strings.ContainsAny(host, ":*") || net.ParseIP(host).IsLoopback()
	})
}

// CreateFiles writes new files that only the owner can read. On failure, it removes the new files.
func CreateFiles(dir string, files map[string]string) error {
	return createAndCheck(dir, files, func() error { return nil })
}

// createAndCheck is like CreateFiles, but also removes the new files if check then fails.
func createAndCheck(dir string, files map[string]string, check func() error) (err error) {
	var created []string
	for path := dir; path != filepath.Dir(path); path = filepath.Dir(path) {
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		created = slices.Insert(created, 0, path)
	}
	defer func() {
		if err != nil {
			for _, path := range slices.Backward(created) {
				_ = os.Remove(path)
			}
		}
	}()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		path := filepath.Join(dir, name)
		// If Mkdir fails, either the directory exists or OpenFile reports the problem.
		if parent := filepath.Dir(path); os.Mkdir(parent, 0o700) == nil {
			created = append(created, parent)
		}
		f, openErr := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if errors.Is(openErr, fs.ErrExist) {
			return command.Failf(command.ExitConflict,
				"%s already exists; nothing was changed, so choose another directory", path)
		} else if openErr != nil {
			return openErr
		}
		created = append(created, path)
		_, err = f.WriteString(files[name])
		if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
			return err
		}
	}
	return check()
}
