package deploy

import (
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"
)

const kubernetesGuide = "deploy/kubernetes.md"

// chartCluster is the release "leasemq" of the chart, with TLS and backups. It emulates what Helm and Kubernetes do for
// the commands of the guide: it renders the chart, and runs its pods and jobs as processes.
type chartCluster struct {
	*drill
	image     *image
	job       *container
	objects   manifests
	revisions [][]string // the flags that set the values of each revision
}

func newChartCluster(d *drill) deployment {
	k := &chartCluster{drill: d, image: buildImage(d.t)}
	d.emulate = k.runTool
	d.profile = `REGISTRY=registry.example.org/team
docker() { :; }
helm() { emulated helm "$@"; }
kubectl() { if [ "$1 $2" = "create secret" ]; then cat > stdin; fi; emulated kubectl "$@"; }
broker() { kubectl exec -i leasemq-0 -- broker "$@"; }`
	return k
}

func (k *chartCluster) install(backup string) {
	k.dir = k.t.TempDir()
	k.objects = manifests{}
	k.nodes = nil
	k.sh(`"$LEASEMQ_BROKER" init leasemq --host mq.example.org --host leasemq-admin.shop.svc`) // only as a CA
	k.storeCertificate()
	k.revisions = [][]string{{"--set", "tls.secretName=certificate", "--values", k.saveValues("Back up")}}
	k.follow(kubernetesGuide, "Run on Kubernetes")
	if backup != "" {
		toolOutput(k.t, "cp", "-a", backup, k.nodes[0].rootfs)
		k.follow(kubernetesGuide, "Restore a backup")
	}
	k.useBrokers(3)
	k.usePassword(k.secret()["app-password"])
	k.useKey("app", k.secret()["sqs-secret-key"])
	k.useAdminPassword(k.follow(kubernetesGuide, "Connect applications"))
	k.useAdminToken(k.secret()["admin-token"])
}

func (k *chartCluster) backUp() string {
	k.objects.configurePod(k.t, k.job, k.objects["CronJob/leasemq-backup"].Spec.JobTemplate.Spec.Template.Spec, "backup")
	_, err := k.job.exec(k.job.command...)
	noError(k.t, err)
	return k.job.rootfs + "/backups"
}

func (k *chartCluster) changeFiles() {
	const upgrade = "helm upgrade leasemq deploy/helm/leasemq --reuse-values "
	k.secret()["billing-password"] = rand.Text()
	k.sh(upgrade + "--values " + k.saveValues("Change users and permissions"))
	k.grant("billing sends", stompAttempt("billing", k.secret()["billing-password"], "SEND", "invoices"))
	k.checkAccess()
	k.sh("helm rollback leasemq --wait")
	k.revoke("billing sends")

	// This would stop the application's subscriptions, so the job must change nothing.
	_, err := k.try(upgrade + "--set 'auth.appRules={queue all *}'")
	expectText(k.t, fmt.Sprint(err), "exit status 6", "broker definitions apply")
	k.app.verify(k.t)
	k.sh("helm rollback leasemq --wait")
}

func (k *chartCluster) rotatePassword() {
	k.follow(kubernetesGuide, "Change a password")
	k.usePassword(k.secret()["app-password"])
}

func (k *chartCluster) rotateKey() {
	steps := documented(k.t, kubernetesGuide, "Rotate the access key", "sh")
	k.useKey("app-2", k.sh(steps[0]))
	k.app.awaitProgress(k.t)
	k.sh(steps[1])
	k.useKey("app", k.secret()["sqs-secret-key"])
	k.sh(steps[2])
}

func (k *chartCluster) renewCertificate() {
	k.sh(`"$LEASEMQ_BROKER" cert renew leasemq`)
	k.storeCertificate()
}

func (k *chartCluster) rotateClusterSecret() { k.follow(kubernetesGuide, "Rotate the cluster secret") }

func (k *chartCluster) replaceNode(i int) {
	k.follow(kubernetesGuide, "Replace a broker", "leasemq-1", brokerPod(i))
}

// regainAdminPassword loses a password that was set with the CLI, so that the one in the Secret does not help.
func (k *chartCluster) regainAdminPassword() {
	k.useAdminPassword(k.sh("broker user set admin --generate"))
	_, err := k.try(strings.ReplaceAll(documented(k.t, kubernetesGuide, "Change a password", "sh")[0], "app-", "admin-"))
	expectText(k.t, fmt.Sprint(err), "exit status 6", "--force")
	k.checkAccess()
	k.follow(kubernetesGuide, "If the Job fails", "apply", "apply --force")
	k.useAdminPassword(k.follow(kubernetesGuide, "Connect applications"))
}

// saveValues writes the guide's values under a heading to a file, and returns its path.
func (k *chartCluster) saveValues(heading string) string {
	path := k.t.TempDir() + "/values.yaml"
	putFile(k.t, path, []byte(documented(k.t, kubernetesGuide, heading, "yaml helm")[0]), 0o644)
	return path
}

func (k *chartCluster) storeCertificate() {
	k.objects["Secret/certificate"] = manifest{Data: map[string]string{
		"tls.crt": k.sh("cat leasemq/server.pem"), "tls.key": k.sh("cat leasemq/server-key.pem"), "ca.crt": k.sh("cat leasemq/ca.pem"),
	}}
	k.updateVolumes()
}

func (k *chartCluster) secret() map[string]string { return k.objects["Secret/leasemq"].Data }

func (k *chartCluster) statefulSet() manifest { return k.objects["StatefulSet/leasemq"] }

func brokerPod(i int) string { return fmt.Sprint("leasemq-", i) }

// ordinal returns the number at the end of the name of a pod or a volume.
func ordinal(name string) int { return int(name[len(name)-1] - '0') }

// runTool emulates a command of helm or kubectl, and returns shell code that produces its result.
func (k *chartCluster) runTool(args []string) (code string) {
	is := func(prefix string) bool { return strings.HasPrefix(strings.Join(args, " "), prefix) }
	last := args[len(args)-1]
	switch {
	case is("helm install leasemq " + chartDir):
		k.render(slices.Concat(k.revisions[0], args[4:]))
		k.createPods()
	case is("helm upgrade leasemq "+chartDir) && slices.Contains(args, "--reuse-values"):
		return k.upgrade("post-upgrade", slices.Concat(k.revisions[len(k.revisions)-1], args[4:]))
	case is("helm rollback leasemq"):
		return k.upgrade("post-rollback", slices.Concat(k.revisions[len(k.revisions)-2], args[3:]))
	case is("kubectl exec"):
		dashes := slices.Index(args, "--")
		return "confirmed" + shellQuote(k.nodes[ordinal(args[dashes-1])].enter(args[dashes+1:])...)
	case is("kubectl create secret generic leasemq --from-env-file=/dev/stdin"):
		k.objects["Secret/leasemq"] = manifest{Data: map[string]string{}}
		for line := range strings.FieldsSeq(k.sh("cat stdin")) {
			key, value, _ := strings.Cut(line, "=")
			k.secret()[key] = value
		}
	case is("kubectl get secret leasemq -o jsonpath={.data."):
		key := strings.TrimSuffix(strings.TrimPrefix(last, "jsonpath={.data."), "}")
		return "printf %s" + shellQuote(k.secret()[key]) + " | base64"
	case is("kubectl patch secret leasemq -p"):
		var patch map[string]map[string]string
		noError(k.t, yaml.Unmarshal([]byte(last), &patch))
		maps.Copy(k.secret(), patch["stringData"])
		k.updateVolumes()
	case is("kubectl rollout restart statefulset"):
		k.restartPods(2, 1, 0)
	case is("kubectl rollout status statefulset"):
		k.awaitReady()
	case is("kubectl scale statefulset leasemq --replicas 0"):
		k.stop()
	case is("kubectl scale statefulset leasemq --replicas 3"):
		k.start()
	case is("kubectl apply -f restore.yaml"):
		var pod struct{ Spec podSpec }
		noError(k.t, yaml.Unmarshal([]byte(documented(k.t, kubernetesGuide, "Restore a backup", "yaml kubernetes")[0]), &pod))
		return "broker" + shellQuote(pod.Spec.Containers[0].Args...)
	case is("kubectl delete pvc"):
		k.deleteVolumes(args[3:])
	case is("kubectl patch cronjob leasemq-backup"), is("kubectl wait"), is("kubectl logs"), is("kubectl delete pod leasemq-restore"):
	case is("kubectl delete pod"):
		k.restartPods(ordinal(last))
	default:
		k.t.Fatalf("cannot emulate %q", args)
	}
	return ""
}

func (k *chartCluster) render(flags []string) {
	flags = slices.DeleteFunc(flags, func(flag string) bool { return flag == "--wait" || flag == "--reuse-values" })
	k.revisions = append(k.revisions, flags)
	args := append([]string{"template", "leasemq", chartDir, kubeVersion, "--namespace", "shop"}, flags...)
	maps.Copy(k.objects, parseManifests(k.t, toolOutput(k.t, "helm", args...)))
	k.updateVolumes()
}

func (k *chartCluster) updateVolumes() {
	for _, c := range k.nodes {
		k.objects.mountVolumes(k.t, c, k.statefulSet().Spec.Template.Spec)
	}
}

func (k *chartCluster) deleteVolumes(args []string) {
	for _, name := range args {
		if strings.HasPrefix(name, "data-") {
			c := k.nodes[ordinal(name)]
			c.process.Stop() // Kubernetes keeps a volume until its pod has stopped
			noError(k.t, os.RemoveAll(c.rootfs+"/data"))
		}
	}
	k.updateVolumes()
}

func (k *chartCluster) createPods() {
	hosts := k.network.Address(1) + " leasemq-admin.shop.svc\n"
	for i := range 3 {
		c := k.image.newContainer(k.t, k.network, i)
		k.objects.configurePod(k.t, c, k.statefulSet().Spec.Template.Spec, brokerPod(i))
		k.nodes = append(k.nodes, c)
		hosts += c.address + " " + brokerPod(i) + ".leasemq-headless.shop.svc.cluster.local\n"
	}
	k.job = k.image.newContainer(k.t, k.network, 3)
	for _, c := range append([]*container{k.job}, k.nodes...) {
		putFile(k.t, c.rootfs+"/etc/hosts", []byte(hosts), 0o644)
	}
	k.start()
	k.awaitHealthy()
}

func (k *chartCluster) restartPods(ordinals ...int) {
	for _, i := range ordinals {
		c := k.nodes[i]
		c.process.Stop()
		k.objects.configurePod(k.t, c, k.statefulSet().Spec.Template.Spec, brokerPod(i))
		c.start()
		c.await(c.ready...)
	}
}

// upgrade installs a revision. Without --wait, the hook runs while the first pod of a rolling restart is down.
func (k *chartCluster) upgrade(hook string, flags []string) (code string) {
	wait := slices.Contains(flags, "--wait")
	before := k.statefulSet().Spec.Template
	k.render(flags)
	switch {
	case reflect.DeepEqual(before, k.statefulSet().Spec.Template):
	case wait:
		k.restartPods(2, 1, 0)
	default:
		k.nodes[2].process.Stop()
		defer k.restartPods(2, 1, 0)
	}
	if err := k.runHook(hook); err != nil {
		return "echo" + shellQuote(err.Error()) + "; false"
	}
	return ""
}

func (k *chartCluster) runHook(hook string) (err error) {
	const exitConflict = 6
	job := k.objects["Job/leasemq-definitions"]
	expectText(k.t, job.Metadata.Annotations["helm.sh/hook"], hook)
	k.objects.configurePod(k.t, k.job, job.Spec.Template.Spec, "leasemq-definitions-x7k2p")
	for range job.Spec.BackoffLimit + 1 {
		var out string
		out, err = k.job.exec(k.job.command...)
		k.t.Logf("%s hook:\n%s", hook, out)
		var exit *exec.ExitError
		if !errors.As(err, &exit) || exit.ExitCode() == exitConflict {
			break
		}
		k.nodes[1].await(k.nodes[1].ready...)
	}
	return err
}
