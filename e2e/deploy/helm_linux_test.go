package deploy

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"os/exec"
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
		Name, Namespace string
		Annotations     map[string]string
	}
	Data map[string]string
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
			Metadata struct{ Labels, Annotations map[string]string }
			Spec     podSpec
		}

		VolumeClaimTemplates []struct {
			APIVersion string `yaml:"apiVersion"`
			Kind       string
		} `yaml:"volumeClaimTemplates"`

		BackoffLimit int `yaml:"backoffLimit"`
		JobTemplate  struct {
			Spec struct{ Template struct{ Spec podSpec } }
		} `yaml:"jobTemplate"`
	}
}

type podSpec struct {
	SecurityContext struct {
		RunAsUser  int `yaml:"runAsUser"`
		RunAsGroup int `yaml:"runAsGroup"`
		FSGroup    int `yaml:"fsGroup"`
	} `yaml:"securityContext"`
	Affinity struct {
		PodAntiAffinity struct {
			Required []struct {
				LabelSelector labelSelector `yaml:"labelSelector"`
			} `yaml:"requiredDuringSchedulingIgnoredDuringExecution"`
		} `yaml:"podAntiAffinity"`
	}
	Containers []struct {
		Args []string
		Env  []struct {
			Name, Value string
			ValueFrom   map[string]map[string]string `yaml:"valueFrom"`
		}
		Ports []struct {
			Name          string
			ContainerPort int `yaml:"containerPort"`
		}
		StartupProbe   execProbe `yaml:"startupProbe"`
		LivenessProbe  execProbe `yaml:"livenessProbe"`
		ReadinessProbe execProbe `yaml:"readinessProbe"`
		VolumeMounts   []struct {
			Name      string
			MountPath string `yaml:"mountPath"`
		} `yaml:"volumeMounts"`
	}
	Volumes []struct {
		Name      string
		ConfigMap struct{ Name string } `yaml:"configMap"`
		Secret    struct {
			SecretName  string `yaml:"secretName"`
			DefaultMode int    `yaml:"defaultMode"`
			Items       []secretItem
		}
	}
}

type secretItem struct{ Key, Path string }

type execProbe struct{ Exec struct{ Command []string } }

// manifests maps "KIND/NAME" to an object. The data of a Secret is already decoded.
type manifests map[string]manifest

// renderChart lints the chart and renders the release "mq" with the given values. It adds the Secret, unless the
// chart generates it.
func renderChart(t *testing.T, values string) manifests {
	t.Helper()
	toolOutput(t, "helm", "lint", "--strict", chartDir, "--set", chartValues, "--set", values)
	text := toolOutput(t, "helm", "template", "mq", chartDir, kubeVersion, "--namespace", "shop", "--set", chartValues, "--set", values)
	objects := parseManifests(t, text)
	if _, generated := objects["Secret/mq-leasemq"]; !generated {
		secret := manifest{Data: map[string]string{}}
		for _, key := range []string{"admin-password", "admin-token", "app-password", "sqs-secret-key", "cluster-secret"} {
			secret.Data[key] = rand.Text()
		}
		objects["Secret/mq-leasemq"] = secret
	}
	return objects
}

func parseManifests(t *testing.T, text string) manifests {
	objects := manifests{}
	for document := range strings.SplitSeq(text, "\n---\n") {
		var m manifest
		noError(t, yaml.Unmarshal([]byte(document), &m))
		if m.Kind == "Secret" {
			for key, value := range m.Data {
				decoded, err := base64.StdEncoding.DecodeString(value)
				noError(t, err)
				m.Data[key] = string(decoded)
			}
		}
		objects[m.Kind+"/"+m.Metadata.Name] = m
	}
	return objects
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
	for _, peer := range objects["NetworkPolicy/mq-leasemq"].Spec.Ingress[0].From {
		if peer.PodSelector.matches(labels) {
			return
		}
	}
	t.Error("the NetworkPolicy keeps the job from the admin API")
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
			"map[labelSelector:map[matchLabels:map[app.kubernetes.io/instance:mq app.kubernetes.io/name:leasemq]] maxSkew:1]",
		},
		{
			"cronjob-backup", "backup.schedule=@daily,backup.existingClaim=b,image.digest=" + digest,
			"$.spec.jobTemplate.spec.template.spec.containers[0].image", "leasemq@" + digest,
		},
	} {
		text := toolOutput(t, "helm", "template", "mq", chartDir, kubeVersion, "--set", chartValues, "--set", c.values, "--show-only", "templates/"+c.template+".yaml")
		path, err := yaml.PathString(c.path)
		noError(t, err)
		var got any
		if err := path.Read(strings.NewReader(strings.TrimPrefix(text, "---\n")), &got); err != nil || fmt.Sprint(got) != c.want {
			t.Errorf("--set %s: %s of %s is %v (%v), want %s", c.values, c.path, c.template, got, err, c.want)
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
		"files.acl=user app":                        "auth.appRules",
		"config.acl_file=/run/acl":                  "auth.appRules",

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
