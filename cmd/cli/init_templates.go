package cli

// The templates of "broker init". They are executed with an initValues.

const initConfig = `# $CONFIG_DIR stands for the directory of this file.
# Other machines connect over TLS. The plain listeners stay on this address.
listen: 127.0.0.1
storage:
  dir: $CONFIG_DIR/data
{{- if .Name}}
node:
  name: {{.Name}}
{{- with .AdvertiseHost}}
  # The name that update_cluster_clients gives to clients. Change it in a copy of this file for another broker.
  advertise_host: "{{.}}"
{{- end}}
cluster:
  # A node refuses the data directory of a cluster with another name.
  name: {{.ClusterName}}
{{- if .Witness}}
  witness: true
{{- end}}
  secret_file: $CONFIG_DIR/cluster-secret
  join:
{{- range .Nodes}}
    - "{{.Address 7946}}"
{{- end}}
{{- with .Advertise}}
  advertise: "{{.}}"
{{- end}}
  listen: "{{.ClusterListen 6222}}"
  gossip_listen: "{{.ClusterListen 7946}}"
  relay_listen: "{{.ClusterListen 7947}}"
{{- end}}
{{- if not .Witness}}
{{- if .Name}}
# Users, keys, permissions, roles and quotas seed a new cluster. After an edit, run "broker definitions apply".
{{- end}}
users_file: $CONFIG_DIR/users
acl_file: $CONFIG_DIR/acl
{{- end}}
tls:
  cert_file: $CONFIG_DIR/server.pem
  key_file: $CONFIG_DIR/server-key.pem
{{- with .HostNames}}
# The names that HTTP requests and the URLs in SNS messages may have. Behind a proxy, set sqs.url_base.
allowed_hosts:
{{- range .}}
  - "{{.}}"
{{- end}}
{{- end}}

admin:
{{- if .PortOffset}}
  listen: ":{{.Port 9325}}"
{{- end}}
  tls_listen: 0.0.0.0:{{.Port 9335}}
{{- if not .Witness}}
  # The roles are monitor (read-only, also for /metrics), operator and admin.
  roles:
    admin: [admin]
{{- end}}
{{- if .Name}}
  # A token belongs to this node, so it also works without a quorum and after a restore.
  tokens:
    - name: cluster
      role: admin
      secret_file: $CONFIG_DIR/admin-token
{{- end}}
{{- if not .Witness}}
{{- range .Protocols}}
{{.Section}}:
{{- if $.PortOffset}}{{range $key, $port := .PlainPorts}}
  {{$key}}: ":{{$.Port $port}}"
{{- end}}{{end}}
  tls_listen: 0.0.0.0:{{$.Port .TLSPort}}
{{- if eq .Section "sqs"}}
  access_keys:
    - id: app
      secret_file: $CONFIG_DIR/sqs-secret
{{- end}}
{{- end}}
{{- end}}
`

const initACL = `# Anything that this file does not allow is denied.
{{- if .Name}} After an edit, run "broker definitions apply".
{{- else}} The broker applies changes when you save it.{{end}}
user app
queue all *
topic all #
topic readwrite $exchange/#
topic write $temp/#
topic read $SYS/broker/#

# To let the links of another LeaseMQ broker connect, run "broker user add site" and uncomment these lines. The rule
# "bridge" keeps messages unchanged. It lets the user claim any sender, so do not give it to applications.
#user site
#bridge
#queue all *
#topic all #
#topic readwrite $exchange/#
#topic write $temp/#
`

const initAdminLogin = `{{if .Name -}}
# The login for the broker command and the REST API. To log in as a user instead, pass --admin-user.
export BROKER_ADMIN_TOKEN={{.AdminToken}}
# The login for the console.
{{- else -}}
# The login for the broker command, the REST API and the console. A token would take precedence.
unset BROKER_ADMIN_TOKEN
{{- end}}
export BROKER_ADMIN_USER=admin
export BROKER_ADMIN_PASSWORD={{.AdminPassword}}
`

const initAdminEnv = initAdminLogin + `export BROKER_ADMIN_CA={{path "ca.pem"}}
{{- if .Name}}
# Any broker of the cluster can be used.
export BROKER_ADMIN='https://{{.Address 9335}}'
{{- else}}
# The configuration, for commands that work on local files, such as "broker config check".
export BROKER_CONFIG={{path "broker.yaml"}}
{{- end}}
`

// initNodeAdminEnv contains no paths, so that a node's directory can be moved.
const initNodeAdminEnv = initAdminLogin + `# Node {{.Name}}, from its own machine.
export BROKER_ADMIN=http://127.0.0.1:{{.Port 9325}}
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

  broker serve --config {{path "broker.yaml"}}

Then manage it from another terminal, or at https://{{.Address 9335}}/console/:

  . {{path "admin.env"}}
  broker queue ls
  broker user add NAME --rule 'queue all *'

TLS ports: {{range .Protocols}}{{.Title}} {{.TLSPort}}, {{end}}admin 9335.
` + initCertificateInstructions

const initClusterInstructions = `Created a directory for each node in {{path}}, with new credentials.
{{if .Local -}}
All nodes run on this machine; for three machines, use --nodes. Start each in its own terminal:
{{range .Nodes}}
  broker serve --config {{path .Name "broker.yaml"}}
{{- end}}
{{else -}}
Copy each directory to its node's machine, for example with "scp -rp", and start the node there:
{{range .Nodes}}
On {{.Host}}, next to the directory {{.Name}}:
  broker serve --config {{.Name}}/broker.yaml
{{- end}}

Open these ports between the nodes, and to no other machine:
{{- range .Nodes}}
- {{.Name}} at {{.Host}}: TCP {{.Port 6222}}, {{.Port 7946}} and {{.Port 7947}}; UDP {{.Port 7946}}
{{- end}}
{{end}}
Clients connect to any broker. Open these TLS ports to them:
{{- range $node := .Nodes}}
- {{.Name}} at {{.Host}}: {{if .Witness}}only admin {{.Port 9335}}, for monitoring, because it is the witness
{{- else}}{{range $.Protocols}}{{.Title}} {{$node.Port .TLSPort}}, {{end}}admin {{.Port 9335}}{{end}}
{{- end}}

Once all three nodes run, manage the cluster from here, or at https://{{.Address 9335}}/console/:

  . {{path "admin.env"}}
  broker cluster status

While {{.Name}} is down, add --admin https://{{(index .Nodes 1).Address 9335}} to such commands.
` + initCertificateInstructions

const initCertificateInstructions = `Applications need the credentials in {{path "app.env"}} and must trust {{path "ca.pem"}}.
The certificate is valid for: {{.CertificateHosts}}
Keep {{path "ca-key.pem"}} private. It is needed only to renew the certificate, within 27 months:

  broker cert renew {{path}}
`
