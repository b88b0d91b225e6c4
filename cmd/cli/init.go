package cli

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/template"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/passwd"
)

const initConfig = `# Other machines connect over TLS. The plain listeners stay on this address.
listen: 127.0.0.1
storage:
  dir: {{path "data" | yaml}}
tls:
  cert_file: {{path "server.pem" | yaml}}
  key_file: {{path "server-key.pem" | yaml}}
users_file: {{path "users" | yaml}}
acl_file: {{path "acl" | yaml}}

admin:
  tls_listen: 0.0.0.0:9335
  # The roles are monitor (read-only, also for /metrics), operator and admin.
  roles:
    admin: [admin]
{{- if .Plugins.sqs}}
sqs:
  tls_listen: 0.0.0.0:9334
  access_keys:
    - id: app
      secret_file: {{path "sqs-secret" | yaml}}
{{- end}}
{{- if .Plugins.stomp}}
stomp:
  tls_listen: 0.0.0.0:61614
{{- end}}
{{- if .Plugins.mqtt}}
mqtt:
  tls_listen: 0.0.0.0:8883
{{- end}}
{{- if .Plugins.openwire}}
openwire:
  tls_listen: 0.0.0.0:61617
{{- end}}
{{- if .Plugins.amqp}}
amqp:
  tls_listen: 0.0.0.0:5671
{{- end}}

# Raise this limit if more clients share one address, for example behind NAT.
max_connections_per_address: 5000
# These limits apply to each user.
quotas:
  connections: 20000
  queues: 1000
  subscriptions: 1000000
  retained_size: 256MiB
`

const initACL = `# Anything that this file does not allow is denied. The broker applies changes when you save it.
user app
queue all *
topic all #
topic readwrite $exchange/#
topic write $temp/#

# To let the links of another LeaseMQ broker connect, run "broker user add site" and uncomment these lines. The rule
# "bridge" keeps messages unchanged. It lets the user claim any sender, so do not give it to applications.
#user site
#bridge
#queue all *
#topic all #
#topic readwrite $exchange/#
#topic write $temp/#
`

const initAdminEnv = `# The login for the broker command, the REST API and the console.
export BROKER_ADMIN_USER=admin
export BROKER_ADMIN_PASSWORD={{.AdminPassword}}
export BROKER_ADMIN_CA={{path "ca.pem" | shell}}
# The configuration, for commands that work on local files, such as "broker user".
export BROKER_CONFIG={{path "broker.yaml" | shell}}
`

const initAppEnv = `# The login for STOMP, MQTT, OpenWire and AMQP clients.
export APP_USER=app
export APP_PASSWORD={{.AppPassword}}
# The access key for SQS clients.
export AWS_ACCESS_KEY_ID=app
export AWS_SECRET_ACCESS_KEY={{.SQSSecret}}
export AWS_DEFAULT_REGION=us-east-1
`

const initInstructions = `Created a configuration with new credentials. Start the broker:

  broker serve --config {{path "broker.yaml" | shell}}

Then manage it from another terminal, or at https://{{.Console}}/console/:

  . {{path "admin.env" | shell}}
  broker queue ls
  broker user add NAME

Applications need the credentials in {{path "app.env"}} and must trust {{path "ca.pem"}}.
TLS ports: SQS 9334, STOMP 61614, MQTT 8883, OpenWire 61617, AMQP 5671, admin 9335.
The certificate is valid for: {{.Hosts}}
`

func newInitCommand(std streams, list []plugins.Plugin) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "init DIR",
		Short: "Write a production configuration with generated credentials",
		Long: "Writes broker.yaml, users, an ACL, an SQS access key and a TLS certificate to DIR. Only the owner\n" +
			"can read the files. If any of them already exists, nothing is changed.",
		Example: "  broker init /etc/leasemq --host mq.example.org\n  broker serve --config /etc/leasemq/broker.yaml",
		Args:    cobra.ExactArgs(1),
	}
	hosts := cmd.Flags().StringSlice("host", nil, "DNS `NAME` or IP address to add to the certificate, besides this machine's own")
	cmd.RunE = action(func(_ *cobra.Command, args []string) error {
		for _, host := range *hosts {
			if !validCertificateHost(host) {
				return failf(exitUsage, "invalid --host %q: use a DNS name or an IP address, without a port", host)
			}
		}
		dir, err := filepath.Abs(args[0])
		if err != nil {
			return err
		}
		files, instructions, err := generateSetup(dir, withLocalHosts(*hosts), list)
		if err != nil {
			return err
		}
		if err := createFiles(dir, files); err != nil {
			return err
		}
		_, err = fmt.Fprint(std.out, instructions)
		return err
	})
	return cmd
}

// generateSetup returns the files that "broker init" writes, as a map from names to contents. It also returns the
// instructions to print for the user.
func generateSetup(dir string, hosts []string, list []plugins.Plugin) (files map[string]string, instructions string, err error) {
	compiled := map[string]bool{}
	for _, p := range list {
		compiled[p.Name()] = true
	}
	if !compiled[passwd.New().Name()] {
		return nil, "", errors.New("this binary was built without the passwd plugin, which the generated configuration needs")
	}
	if files, err = generateCertificates(hosts); err != nil {
		return nil, "", fmt.Errorf("generate the TLS certificate: %w", err)
	}
	passwords, secret := map[string]string{}, rand.Text()
	for _, user := range []string{"admin", "app"} {
		password, line, err := passwd.Generate(user)
		if err != nil {
			return nil, "", err
		}
		passwords[user] = password
		files["users"] += line + "\n"
	}
	values := map[string]any{
		"Plugins": compiled, "AdminPassword": passwords["admin"], "AppPassword": passwords["app"], "SQSSecret": secret,
		"Hosts": strings.Join(hosts, ", "), "Console": net.JoinHostPort(hosts[0], "9335"),
	}
	funcs := template.FuncMap{
		"path": func(name string) string { return filepath.Join(dir, name) }, "yaml": strconv.Quote, "shell": quoteForShell,
	}
	render := func(text string) string {
		var b strings.Builder
		err = errors.Join(err, template.Must(template.New("").Funcs(funcs).Parse(text)).Execute(&b, values))
		return b.String()
	}
	files["broker.yaml"], files["acl"], files["sqs-secret"] = render(initConfig), initACL, secret+"\n"
	files["admin.env"], files["app.env"], instructions = render(initAdminEnv), render(initAppEnv), render(initInstructions)
	return files, instructions, err
}

func quoteForShell(s string) string {
	if regexp.MustCompile(`^[\w/.-]+$`).MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}

// createFiles writes new files that only the owner can read. On failure, it removes the new files.
func createFiles(dir string, files map[string]string) (err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		path := filepath.Join(dir, name)
		f, openErr := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if errors.Is(openErr, fs.ErrExist) {
			return failf(exitConflict, "%s already exists; nothing was changed, so choose another directory", path)
		} else if openErr != nil {
			return openErr
		}
		defer func() {
			if err != nil {
				_ = os.Remove(path)
			}
		}()
		_, err = f.WriteString(files[name])
		if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
			return err
		}
	}
	return nil
}
