package setup

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/internal/printable"
)

var (
	// loginLines matches the lines of an admin.env that hold the login for the console.
	loginLines = regexp.MustCompile(`(?m)^(export +)?BROKER_ADMIN_(USER|PASSWORD)=.*\n`)
	// tlsLines matches the lines of an admin.env that name TLS files.
	tlsLines = regexp.MustCompile(`(?m)^(export +)?BROKER_ADMIN_(CA|CERT|KEY)=.*\n`)
)

// addEnvFiles prepares admin.env for the operator and for each broker's machine, and keeps app.env.
func (c *conversion) addEnvFiles() error {
	app, appErr := c.source.optionalText("app.env")
	old, adminErr := c.source.optionalText(adminEnvFile)
	if err := errors.Join(appErr, adminErr); err != nil {
		return err
	}
	if app != "" {
		c.files["app.env"] = app
	}
	old += "\n"
	login := "# The login for the broker command and the REST API. To log in as a user instead, pass --admin-user.\n" +
		"export BROKER_ADMIN_TOKEN=" + printable.ShellWord(c.adminToken) + "\n" +
		strings.Join(loginLines.FindAllString(old, -1), "")

	var urls []string
	for i, n := range c.Nodes {
		if n.Witness {
			continue
		}
		remote, local := c.adminURLs(i)
		if remote == "" {
			c.notef("The admin API listens only on loopback, so run the broker command on a broker's machine.")
		}
		if url := cmp.Or(remote, local); !slices.Contains(urls, url) {
			urls = append(urls, url)
		}
		c.files[filepath.Join(n.Name, adminEnvFile)] = login +
			fmt.Sprintf("# Node %s, from its own machine.\nexport BROKER_ADMIN='%s'\n", n.Name, local)
	}

	var t initText
	t.WriteString(login)
	for _, line := range tlsLines.FindAllString(old, -1) {
		if c.certificates.ca == "" || !strings.Contains(line, "BROKER_ADMIN_CA=") {
			t.WriteString(line)
		}
	}
	if c.certificates.ca != "" {
		t.linef("export BROKER_ADMIN_CA=%s", initValues{Dir: c.Dir}.path(CAFile))
	}
	t.linef("# The standalone broker's file no longer applies.")
	t.linef("unset BROKER_CONFIG")
	t.adminURLs(urls)
	c.files[adminEnvFile] = t.String()
	return nil
}

// adminURLs returns the URLs of a node's admin API for the operator's machine, if there is one, and for its own.
func (c *conversion) adminURLs(i int) (remote, local string) {
	n := c.Nodes[i]
	for _, l := range listenersOf(c.configs[i], n) {
		port := strconv.Itoa(l.port)
		host := n.Host
		if n.Local() && !net.ParseIP(l.host).IsUnspecified() {
			host = l.host
		}
		reachable := n.Local() || !isLoopback(l.host)
		switch l.key {
		case "admin.listen":
			local = "http://" + net.JoinHostPort(l.host, port)
			if net.ParseIP(l.host).IsUnspecified() {
				local = "http://127.0.0.1:" + port
			}
			if reachable && remote == "" {
				remote = "http://" + net.JoinHostPort(host, port)
			}
		case "admin.tls_listen":
			if leaf := c.certificates.leaf; reachable && leaf != nil && leaf.VerifyHostname(host) == nil {
				remote = "https://" + net.JoinHostPort(host, port)
			}
		}
	}
	return remote, local
}

// instructions returns the steps that remain once the files are written.
func (c *conversion) instructions() string {
	v := initValues{Dir: c.Dir, Nodes: c.Nodes}
	first := c.Nodes[0].Name
	var t initText
	t.linef("Created a directory for each node in %s, with the credentials and settings of %s.",
		v.path(), printable.ShellWord(c.source.path))
	t.linef("Add any settings that the broker gets from flags or environment variables to the new files.")
	for _, note := range c.notes {
		t.linef("- %s", printable.Escape(note, ""))
	}

	t.linef("\nStop the standalone broker, and copy its data to node %s:\n", first)
	t.command("broker", "restore", cmp.Or(c.source.dataDir(), "DATA-DIRECTORY"),
		"--data", filepath.Join(c.Dir, first, dataDir), "--node", first)
	t.linef("")
	v.writeStartInstructions(&t)
	t.linef("\nOnce all three nodes run, give the cluster the users and permissions of the files:\n")
	t.linef("  . %s", v.path(adminEnvFile))
	t.command("broker", "definitions", "apply", "-c", filepath.Join(c.Dir, first, configFile))
	t.linef("  broker cluster status")

	t.linef("\nClients keep their credentials, and connect to any broker. Open these ports to them:")
	for i, n := range c.Nodes {
		var ports []string
		for _, l := range listenersOf(c.configs[i], n) {
			if !isLoopback(l.host) {
				ports = append(ports, fmt.Sprint(l.key, " ", l.port))
			}
		}
		t.linef("- %s at %s: %s", n.Name, n.Host, cmp.Or(strings.Join(ports, ", "), "none; it listens only on loopback"))
	}
	if leaf := c.certificates.leaf; leaf != nil {
		t.linef("The certificate is valid for: %s", strings.Join(hostsOf(leaf), ", "))
	}
	switch {
	case c.certificates.caKey != "":
		t.linef("Keep %s private and off the nodes. Renew the certificate within 27 months:\n", v.path(caKeyFile))
		t.command("broker", "cert", "renew", "--", c.Dir)
	case c.certificates.issued:
		t.linef("Renew the certificate within 27 months:\n")
		t.command("broker", "cert", "renew", "--ca-key", c.CAKey, "--", c.Dir)
	case c.certificates.leaf != nil:
		t.linef("The brokers have copies of the certificate and key. When you renew them, replace %s and %s on each.",
			serverFile, serverKeyFile)
	}
	return t.String()
}
