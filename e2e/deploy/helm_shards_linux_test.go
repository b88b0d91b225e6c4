package deploy

import (
	"fmt"
	"testing"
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
	for key, value := range s.Labels {
		// The inline map also receives matchLabels and matchExpressions, which are not strings.
		if text, ok := value.(string); ok && labels[key] != text {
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
	existing := before["StatefulSet/mq-leasemq"].Spec.Template.Spec.Affinity.PodAntiAffinity.Required[0].LabelSelector
	if existing.matches(objects["StatefulSet/mq-leasemq-s1"].Spec.Template.Metadata.Labels) {
		t.Error("the pods of a single shard keep a new shard off their nodes")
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
