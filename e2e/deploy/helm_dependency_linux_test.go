package deploy

import (
	"maps"
	"os"
	"path/filepath"
	"testing"
)

const parentChart = `apiVersion: v2
name: shop
version: 1.0.0
dependencies:
  - { name: leasemq, version: "*", condition: leasemq.enabled }
  - { name: leasemq, version: "*", alias: orders, tags: [extra] }
  - { name: leasemq, version: "*", alias: eventBus, tags: [extra] }
`

const parentValues = `global: { region: eu }
leasemq: &broker
  image: { repository: leasemq, tag: test }
  auth: { existingSecret: credentials }
  cluster: { enabled: true }
  backup: { schedule: "@daily", existingClaim: backups }
  networkPolicy: { adminFrom: [] }
orders: *broker
eventBus: *broker
`

// renderParent renders the release "mq" of a chart that has this chart as a dependency, also under two aliases.
func renderParent(t *testing.T, values string) manifests {
	t.Helper()
	dir := t.TempDir()
	putFile(t, filepath.Join(dir, "Chart.yaml"), []byte(parentChart), 0o644)
	putFile(t, filepath.Join(dir, "values.yaml"), []byte(parentValues), 0o644)
	noError(t, os.CopyFS(filepath.Join(dir, "charts", "leasemq"), os.DirFS(filepath.Join(root, chartDir))))
	return parseManifests(t, toolOutput(t, "helm", "template", "mq", dir, kubeVersion, "--set", values))
}

func TestHelmDependencyFollowsConditionsAndTags(t *testing.T) {
	for _, c := range []struct{ values, enabled, disabled string }{
		{"leasemq.enabled=true,tags.extra=false", "mq-leasemq", "mq-orders"},
		{"leasemq.enabled=false,tags.extra=true", "mq-orders", "mq-leasemq"},
	} {
		objects := renderParent(t, c.values)
		if _, exists := objects["StatefulSet/"+c.enabled]; !exists {
			t.Errorf("--set %s omits %s", c.values, c.enabled)
		}
		if _, exists := objects["StatefulSet/"+c.disabled]; exists {
			t.Errorf("--set %s renders %s", c.values, c.disabled)
		}
	}
}

func TestHelmAliasesSelectOnlyTheirOwnPods(t *testing.T) {
	objects := renderParent(t, "leasemq.enabled=true")
	installed := map[string]string{"app.kubernetes.io/name": "leasemq", "app.kubernetes.io/instance": "mq"}
	if got := objects["StatefulSet/mq-leasemq"].Spec.Selector.MatchLabels; !maps.Equal(got, installed) {
		t.Errorf("without an alias, the selector is %v, but existing releases need %v", got, installed)
	}
	names := []string{"mq-leasemq", "mq-orders", "mq-eventbus"}
	for _, name := range names {
		policy := objects["NetworkPolicy/"+name]
		for _, other := range names {
			broker := objects["StatefulSet/"+other].Spec.Template.Metadata.Labels
			for selector, got := range map[string]bool{
				"StatefulSet":       objects["StatefulSet/"+name].Spec.Selector.matches(broker),
				"Service":           objects["Service/"+name].Spec.Selector.matches(broker),
				"disruption budget": objects["PodDisruptionBudget/"+name].Spec.Selector.matches(broker),
				"rule for the job":  policy.admits(objects["Job/"+other+"-definitions"].Spec.Template.Metadata.Labels),
				"rule for the test": policy.admits(objects["Pod/"+other+"-test"].Metadata.Labels),
			} {
				if got != (name == other) {
					t.Errorf("%s of %s matches the pods of %s: %v", selector, name, other, got)
				}
			}
		}
	}
}
