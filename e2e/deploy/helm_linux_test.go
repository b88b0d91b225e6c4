package deploy

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
)

const (
	chartDir    = "deploy/helm/leasemq"
	chartValues = "image.repository=leasemq,image.tag=test,config.queues.orders.retention=1d,auth.existingSecret=mq-leasemq"
	kubeVersion = "--kube-version=1.31.0" // a helm that was built with go install assumes 1.20
)

// manifest holds the fields of a Kubernetes object that the tests use.
type manifest struct {
	Kind     string
	Metadata struct {
		Name                string
		Labels, Annotations map[string]string
	}
	Spec struct {
		Ports []struct {
			Name       string
			TargetPort string `yaml:"targetPort"`
		}
		Ingress []struct {
			From []struct {
				PodSelector labelSelector `yaml:"podSelector"`
			}
			Ports []struct {
				Protocol string
				Port     int
			}
		}
		PublishNotReadyAddresses bool `yaml:"publishNotReadyAddresses"`

		Replicas            int
		ServiceName         string `yaml:"serviceName"`
		PodManagementPolicy string `yaml:"podManagementPolicy"`
		Selector            labelSelector
		Template            struct {
			Metadata struct{ Labels map[string]string }
			Spec     podSpec
		}

		VolumeClaimTemplates []struct {
			APIVersion string `yaml:"apiVersion"`
			Kind       string
		} `yaml:"volumeClaimTemplates"`
	}
}

type podSpec struct {
	Affinity struct {
		PodAntiAffinity struct {
			Required []struct {
				LabelSelector labelSelector `yaml:"labelSelector"`
			} `yaml:"requiredDuringSchedulingIgnoredDuringExecution"`
		} `yaml:"podAntiAffinity"`
	}
	Containers []struct {
		Ports []struct{ Name string }
	}
}

// manifests maps "KIND/NAME" to an object.
type manifests map[string]manifest

// renderChart lints the chart and renders the release "mq" with the given values.
func renderChart(t *testing.T, values string) manifests {
	t.Helper()
	toolOutput(t, "helm", "lint", "--strict", chartDir, "--set", chartValues, "--set", values)
	text := toolOutput(t, "helm", "template", "mq", chartDir, kubeVersion, "--namespace", "shop", "--set", chartValues, "--set", values)
	return parseManifests(t, text)
}

func parseManifests(t *testing.T, text string) manifests {
	objects := manifests{}
	for document := range strings.SplitSeq(text, "\n---\n") {
		var m manifest
		noError(t, yaml.Unmarshal([]byte(document), &m))
		key := m.Kind + "/" + m.Metadata.Name
		if _, exists := objects[key]; exists {
			t.Errorf("%s is rendered twice", key)
		}
		objects[key] = m
	}
	return objects
}

// renderField renders one template, and returns the value at a YAML path in the format of fmt.Sprint.
func renderField(t *testing.T, template, values, field string) string {
	t.Helper()
	text := toolOutput(t, "helm", "template", "mq", chartDir, kubeVersion, "--namespace", "shop",
		"--set", chartValues, "--set", values, "--show-only", "templates/"+template+".yaml")
	path, err := yaml.PathString(field)
	noError(t, err)
	var value any
	if err := path.Read(strings.NewReader(strings.TrimPrefix(text, "---\n")), &value); err != nil {
		t.Errorf("--set %s: read %s of %s: %v", values, field, template, err)
	}
	return fmt.Sprint(value)
}

// admits reports whether a NetworkPolicy lets a pod with the given labels reach the admin API.
func (m manifest) admits(labels map[string]string) bool {
	for _, peer := range m.Spec.Ingress[0].From {
		if peer.PodSelector.matches(labels) {
			return true
		}
	}
	return false
}

func TestHelmChartRendersEachTopology(t *testing.T) {
	const database = "cluster.enabled=true,cluster.database.secretName=db,cluster.database.type="
	for _, c := range []struct {
		name, values string
		replicas     int
	}{
		{"standalone", "cluster.enabled=false", 1},
		{"cluster", "cluster.enabled=true,metrics.enabled=true,metrics.serviceMonitor.enabled=true", 3},
		{"TLS", "cluster.enabled=true,cluster.antiAffinity=preferred,tls.secretName=certificate", 3},
		{"MySQL", database + "mysql", 2},
		{"PostgreSQL", database + "postgres,cluster.database.urlKey=uri", 2},
		{"no volumes", database + "postgres,persistence.enabled=false,shards=2", 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			objects := renderChart(t, c.values)
			set := objects["StatefulSet/mq-leasemq"].Spec
			if set.Replicas != c.replicas {
				t.Fatalf("%d replicas, want %d", set.Replicas, c.replicas)
			}
			if set.PodManagementPolicy != "Parallel" || !objects["Service/"+set.ServiceName].Spec.PublishNotReadyAddresses {
				t.Error("a cluster cannot form unless its pods start in parallel and have DNS names before they are ready")
			}
			for _, service := range []string{"Service/mq-leasemq", "Service/mq-leasemq-admin"} {
				for _, port := range objects[service].Spec.Ports {
					if !slices.Contains(set.Template.Spec.Containers[0].Ports, struct{ Name string }{port.TargetPort}) {
						t.Errorf("%s targets the port %q, which the broker lacks", service, port.TargetPort)
					}
				}
			}
		})
	}
}

func TestHelmChartProbesOverHTTPIfTheKubeletCanConnect(t *testing.T) {
	const tls = "tls.secretName=certificate,"
	for _, c := range []struct{ values, scheme string }{ // An empty scheme means an exec probe.
		{"cluster.enabled=true", "HTTP"},
		{tls + "extraEnv[0].name=TZ", "HTTPS"},
		{tls + "config.listeners.mqtt_tls.client_ca_file=ca", "HTTPS"},
		{tls + "config.tls.client_ca_file=ca", ""},
		{tls + `config.tls\.client_ca_file=ca`, ""},
		{tls + "config.listeners.admin_tls.client_ca_file=ca", ""},
		{tls + "config.listeners.admin_tls.trusted_proxies={10.0.0.0/8}", ""},
		{tls + "extraEnv[0].name=BROKER_TLS_CLIENT_CA_FILE", ""},
		{"config.listeners.admin.trusted_proxies={10.0.0.0/8}", ""},
		{"extraEnv[0].name=BROKER_LISTENERS", ""},
	} {
		live, ready := "command:[broker health --live]", "command:[broker health]"
		if c.scheme != "" {
			live = "[path:/livez port:admin scheme:" + c.scheme + "]"
			ready = "[path:/readyz port:admin scheme:" + c.scheme + "]"
		}
		for probe, want := range map[string]string{"startupProbe": live, "livenessProbe": live, "readinessProbe": ready} {
			got := renderField(t, "statefulset", c.values, "$.spec.template.spec.containers[0]."+probe)
			if !strings.Contains(got, want) {
				t.Errorf("--set %s: %s is %s, want %s", c.values, probe, got, want)
			}
		}
	}
}

// Existing volumes hold the passwords of an earlier installation.
func TestHelmDefinitionsJobAlsoRunsAfterAnInstallation(t *testing.T) {
	job := renderChart(t, "cluster.enabled=true")["Job/mq-leasemq-definitions"]
	if got, want := job.Metadata.Annotations["helm.sh/hook"], "post-install,post-upgrade,post-rollback"; got != want {
		t.Errorf("the hooks are %q, want %q", got, want)
	}
}

func TestHelmTestPodReachesTheBrokersButIsNotOne(t *testing.T) {
	objects := renderChart(t, "networkPolicy.adminFrom=null")
	pod := objects["Pod/mq-leasemq-test"].Metadata
	if pod.Annotations["helm.sh/hook"] != "test" || pod.Annotations["helm.sh/hook-delete-policy"] != "before-hook-creation" {
		t.Errorf("the annotations are %v, want a test that stays until the next run", pod.Annotations)
	}
	if objects["Service/mq-leasemq"].Spec.Selector.matches(pod.Labels) {
		t.Errorf("the test pod has the labels of a broker: %v", pod.Labels)
	}
	if !objects["NetworkPolicy/mq-leasemq"].admits(pod.Labels) {
		t.Error("the NetworkPolicy keeps the test pod from the admin API")
	}
}

// The API server adds these fields if they are missing, which Argo CD reports as drift.
func TestHelmChartNamesTheTypeOfItsClaims(t *testing.T) {
	claim := renderChart(t, "cluster.enabled=true")["StatefulSet/mq-leasemq"].Spec.VolumeClaimTemplates[0]
	if claim.APIVersion != "v1" || claim.Kind != "PersistentVolumeClaim" {
		t.Errorf("the claim template is %+v, want a v1 PersistentVolumeClaim", claim)
	}
}

func TestHelmChartKeepsInternalPortsPrivate(t *testing.T) {
	objects := renderChart(t, "cluster.enabled=true,shards=2,metrics.enabled=true,service.type=LoadBalancer")
	for _, port := range objects["Service/mq-leasemq"].Spec.Ports {
		if port.Name == "admin" {
			t.Error("the client Service has the admin port")
		}
	}
	public, internal := "", ""
	for _, rule := range objects["NetworkPolicy/mq-leasemq"].Spec.Ingress {
		if len(rule.From) == 0 {
			public += fmt.Sprint(rule.Ports)
		} else if labels := rule.From[0].PodSelector.MatchLabels; len(rule.From) == 1 && len(labels) == 2 &&
			labels["app.kubernetes.io/name"] == "leasemq" && labels["app.kubernetes.io/instance"] == "mq" {
			internal += fmt.Sprint(rule.Ports)
		}
	}
	if want := "[{TCP 5672} {TCP 1883} {TCP 8083} {TCP 61616} {TCP 9324} {TCP 61613} {TCP 15674}]"; public != want {
		t.Errorf("everyone can reach %s, want %s", public, want)
	}
	if want := "[{TCP 6222} {TCP 7946} {UDP 7946} {TCP 7947}]"; internal != want {
		t.Errorf("the brokers of all shards can reach %s, want %s", internal, want)
	}
}

func TestHelmChartRendersAClusterIdentically(t *testing.T) {
	args := []string{"template", "mq", chartDir, kubeVersion, "--set", chartValues, "--set", "cluster.enabled=true"}
	first := toolOutput(t, "helm", args...)
	if toolOutput(t, "helm", args...) != first {
		t.Error("the second rendering differs from the first")
	}
}

func TestHelmDefinitionsJobReachesTheBrokersButIsNotOne(t *testing.T) {
	const name = "Job/mq-leasemq-definitions"
	for _, values := range []string{"cluster.enabled=false", "cluster.enabled=true,auth.applyOnUpgrade=false"} {
		if _, exists := renderChart(t, values)[name]; exists {
			t.Errorf("--set %s renders the job", values)
		}
	}
	objects := renderChart(t, "cluster.enabled=true,networkPolicy.adminFrom=null")
	labels := objects[name].Spec.Template.Metadata.Labels
	if objects["PodDisruptionBudget/mq-leasemq"].Spec.Selector.matches(labels) {
		t.Errorf("the job's pod has the labels of a broker: %v", labels)
	}
	if !objects["NetworkPolicy/mq-leasemq"].admits(labels) {
		t.Error("the NetworkPolicy keeps the job from the admin API")
	}
}

func TestHelmChartAppliesServiceAndPodSettings(t *testing.T) {
	digest := "sha256:" + strings.Repeat("ab", 32)
	for _, c := range []struct{ template, values, path, want string }{
		{"service", "fullnameOverride=bus", "$.metadata.name", "bus"},
		{"service", "service.labels.team=shop", "$.metadata.labels.team", "shop"},
		{"service", "service.sessionAffinity=ClientIP", "$.spec.sessionAffinity", "ClientIP"},
		{"service", "service.type=NodePort,service.externalTrafficPolicy=Local", "$.spec.externalTrafficPolicy", "Local"},
		{"service", "service.type=NodePort,service.nodePorts.amqp=31672", "$.spec.ports[0].nodePort", "31672"},
		{"service", "service.type=LoadBalancer,service.loadBalancerSourceRanges={10.0.0.0/8}", "$.spec.loadBalancerSourceRanges", "[10.0.0.0/8]"},
		{"service-admin", "service.type=LoadBalancer", "$.spec.type", "ClusterIP"},
		{"service-admin", "adminService.type=LoadBalancer", "$.spec.type", "LoadBalancer"},
		{"service-admin", "cluster.enabled=true", "$.spec.sessionAffinity", "ClientIP"},
		{"serviceaccount", "serviceAccount.create=true,serviceAccount.annotations.role=x", "$.metadata.annotations.role", "x"},
		{"statefulset", "serviceAccount.create=true", "$.spec.template.spec.serviceAccountName", "mq-leasemq"},
		{"statefulset", "image.tag=,image.digest=" + digest, "$.spec.template.spec.containers[0].image", "leasemq@" + digest},
		{"statefulset", "extraContainers[0].name=proxy", "$.spec.template.spec.containers[*].name", "[broker proxy]"},
		{"statefulset", "initContainers[0].name=prepare", "$.spec.template.spec.initContainers[*].name", "[prepare]"},
		{"statefulset", "terminationGracePeriodSeconds=90", "$.spec.template.spec.terminationGracePeriodSeconds", "90"},
		{"statefulset", "persistence.existingClaim=old", "$.spec.template.spec.volumes[0]", "map[name:data persistentVolumeClaim:map[claimName:old]]"},
		{
			"statefulset", "cluster.enabled=true,affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].topologyKey=rack",
			"$.spec.template.spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[*].topologyKey", "[kubernetes.io/hostname rack]",
		},
		{
			"statefulset", "topologySpreadConstraints[0].maxSkew=1", "$.spec.template.spec.topologySpreadConstraints[0]",
			"map[labelSelector:map[matchExpressions:[map[key:leasemq-shard operator:DoesNotExist]] " +
				"matchLabels:map[app.kubernetes.io/instance:mq app.kubernetes.io/name:leasemq]] maxSkew:1]",
		},
		{
			"cronjob-backup", "backup.schedule=@daily,backup.existingClaim=b,image.digest=" + digest,
			"$.spec.jobTemplate.spec.template.spec.containers[0].image", "leasemq@" + digest,
		},
		{
			"cronjob-backup", "backup.schedule=@daily,backup.existingClaim=b,cluster.enabled=true,shards=3",
			"$.spec.jobTemplate.spec.template.spec.initContainers[*].name", "[shard-2 shard-1]",
		},
		{
			"cronjob-backup", "backup.schedule=@daily,backup.existingClaim=b,cluster.enabled=true,shards=2",
			"$.spec.jobTemplate.spec.template.spec.initContainers[0].env[0].value",
			"http://mq-leasemq-s1-0.mq-leasemq-headless.shop.svc:9325,http://mq-leasemq-s1-1.mq-leasemq-headless.shop.svc:9325," +
				"http://mq-leasemq-s1-2.mq-leasemq-headless.shop.svc:9325",
		},
		{
			"cronjob-backup", "backup.schedule=@daily,backup.existingClaim=b,tls.secretName=c",
			"$.spec.jobTemplate.spec.template.spec.containers[0].env[0].value", "https://mq-leasemq-admin.shop.svc:9335",
		},
		{"tests/send-receive", "cluster.enabled=true", "$.spec.initContainers[*].name", "[create send receive]"},
		{"tests/send-receive", "cluster.enabled=true", "$.spec.containers[*].args", "[[queue rm helm-test-$(POD_UID) --if-empty]]"},
		{"tests/send-receive", "tls.secretName=c", "$.spec.containers[0].env[1].value", "https://mq-leasemq-admin.shop.svc:9335"},
	} {
		if got := renderField(t, c.template, c.values, c.path); got != c.want {
			t.Errorf("--set %s: %s of %s is %s, want %s", c.values, c.path, c.template, got, c.want)
		}
	}
}

func TestHelmChartRestartsPodsOnlyIfTheChangeNeedsIt(t *testing.T) {
	render := func(values string) string {
		return toolOutput(t, "helm", "template", "mq", chartDir, kubeVersion, "--set", chartValues, "--show-only", "templates/statefulset.yaml",
			"--set", "config.users_file=/etc/leasemq/users,files.acl=a,files.users=a,files.schema=a", "--set", values)
	}
	before := render("files.acl=a")
	for values, want := range map[string]bool{"files.acl=b": false, "files.users=b": false, "files.schema=b": true, "config.log.level=warn": true} {
		if restarts := render(values) != before; restarts != want {
			t.Errorf("--set %s: restarts the pods = %v, want %v", values, restarts, want)
		}
	}
}

func TestHelmChartRejectsInvalidValues(t *testing.T) {
	for values, want := range map[string]string{
		"image.repository=":                   "image.repository",
		"shards=2":                            "requires cluster.enabled",
		"backup.schedule=@daily":              "requires backup.existingClaim",
		"shards=0":                            "shards",
		"replicas=2":                          "replicas",
		"cluster.antiAffinity=never":          "antiAffinity",
		"metrics.serviceMonitor.enabled=true": "requires metrics.enabled",
		"image.digest=latest":                 "digest",
		"service.externalTrafficPolicy=Local": "service.externalTrafficPolicy requires service.type NodePort or LoadBalancer",
		"adminService.loadBalancerClass=x":    "adminService.loadBalancerClass requires adminService.type LoadBalancer",
		"service.type=NodePort,service.nodePorts.admin=30000": `has no port "admin"`,
		"cluster.enabled=true,persistence.existingClaim=old":  "is for a standalone broker",

		"cluster.enabled=true,auth.existingSecret=": "kubectl create secret generic",
		"auth.existingSecret=":                      "kubectl create secret generic",
		"files.acl=user app":                        "auth.appRules",
		"config.acl_file=/run/acl":                  "auth.appRules",

		"cluster.enabled=true,persistence.enabled=false":             "requires a database",
		"cluster.database.type=oracle":                               "type",
		"cluster.database.type=mysql,cluster.database.secretName=db": "a database requires cluster.enabled",
		"cluster.enabled=true,cluster.database.type=mysql":           "cluster.database.secretName",
		"cluster.enabled=true,cluster.database.secretName=db":        "cluster.database.type",
	} {
		args := []string{"template", root + "/" + chartDir, kubeVersion, "--set", chartValues, "--set", values}
		if out, err := exec.CommandContext(t.Context(), "helm", args...).CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
			t.Errorf("--set %s: got %v, want an error about %q:\n%s", values, err, want, out)
		}
	}
}
