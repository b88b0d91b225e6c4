package deploy

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// labelSelector is the part of a Kubernetes label selector that the chart uses.
type labelSelector struct {
	MatchLabels      map[string]string                `yaml:"matchLabels"`
	MatchExpressions []struct{ Key, Operator string } `yaml:"matchExpressions"`
	// Labels holds the selector of a Service, which is a plain map.
	Labels map[string]any `yaml:",inline"`
}

func (s labelSelector) matches(labels map[string]string) bool {
	for key, value := range s.MatchLabels {
		if labels[key] != value {
			return false
		}
	}
	for _, e := range s.MatchExpressions {
		if _, exists := labels[e.Key]; exists != (e.Operator == "Exists") {
			return false
		}
	}
	return true
}

func TestHelmChartSeparatesShards(t *testing.T) {
	before, objects := renderChart(t, "cluster.enabled=true"), renderChart(t, "cluster.enabled=true,shards=3")
	names := []string{"mq-leasemq", "mq-leasemq-s1", "mq-leasemq-s2"}
	if a, b := fmt.Sprint(before["StatefulSet/mq-leasemq"].Spec.Selector), fmt.Sprint(objects["StatefulSet/mq-leasemq"].Spec.Selector); a != b {
		t.Errorf("the selector of shard 0 changed from %s to %s, which Kubernetes refuses", a, b)
	}
	for _, name := range names {
		set := objects["StatefulSet/"+name].Spec
		for _, other := range names {
			labels := objects["StatefulSet/"+other].Spec.Template.Metadata.Labels
			for kind, selector := range map[string]labelSelector{
				"disruption budget": objects["PodDisruptionBudget/"+name].Spec.Selector,
				"anti-affinity":     set.Template.Spec.Affinity.PodAntiAffinity.Required[0].LabelSelector,
			} {
				if got := selector.matches(labels); got != (name == other) {
					t.Errorf("%s of %s matches the pods of %s: %v", kind, name, other, got)
				}
			}
		}
		for key, value := range objects["Service/mq-leasemq"].Spec.Selector.Labels {
			if set.Template.Metadata.Labels[key] != value {
				t.Errorf("the client Service omits the pods of %s, which lack the label %s=%s", name, key, value)
			}
		}
	}
}

func TestHelmChartRunsTwoShards(t *testing.T) {
	im, objects := buildImage(t), renderChart(t, "cluster.enabled=true,shards=2,config.queues.orders.shards=all")
	network := harness.NewLAN(t, containerPrefix, 7)
	var containers []*container
	var hosts string
	for _, name := range []string{"mq-leasemq", "mq-leasemq-s1"} {
		set := objects["StatefulSet/"+name]
		for i := range set.Spec.Replicas {
			c, podName := im.newContainer(t, network, len(containers)), fmt.Sprint(name, "-", i)
			objects.configurePod(t, c, set.Spec.Template.Spec, podName)
			containers = append(containers, c)
			hosts += fmt.Sprintf("%s %s.%s.%s.svc.cluster.local\n", c.address, podName, set.Spec.ServiceName, set.Metadata.Namespace)
		}
	}
	for _, c := range containers {
		putFile(t, c.rootfs+"/etc/hosts", []byte(hosts), 0o644)
		c.start()
	}
	for _, c := range containers {
		c.await(c.ready...)
	}
	secret := objects["Secret/mq-leasemq"]
	app := client{ports: defaultPorts(), password: secret.Data["app-password"], secretKey: secret.Data["sqs-secret-key"]}
	containers[0].await("broker", "shard", "add", "1")
	app.sendOnEachProtocol(t, containers[5])
	app.receiveAll(t, containers[0])

	// The admin API passes the user's identity on to the other shard.
	_, err := harness.ConnectSTOMP(app.dial(t, app.address(containers[0], "stomp")), "login", "app", "passcode", app.password, "client-id", "at-home")
	noError(t, err)
	for _, c := range containers {
		if out, err := c.exec("broker", "connection", "ls"); err != nil || !strings.Contains(out, "at-home") {
			t.Errorf("the connections that %s lists lack the client of shard 0 (error %v):\n%s", c.address, err, out)
		}
		c.await("broker", "shard", "ls")
	}

	// The admin Service can send the definitions job to any shard.
	objects["ConfigMap/mq-leasemq"].Data["acl"] += "\nuser billing\nqueue read invoices\n"
	job := im.newContainer(t, network, 6)
	objects.configurePod(t, job, objects["Job/mq-leasemq-definitions"].Spec.Template.Spec, "job")
	putFile(t, job.rootfs+"/etc/hosts", []byte(containers[5].address+" mq-leasemq-admin.shop.svc\n"), 0o644)
	_, err = job.exec(job.command...)
	noError(t, err)
	containers[0].await("broker", "acl", "test", "--user", "billing", "read", "queue", "invoices")
}
