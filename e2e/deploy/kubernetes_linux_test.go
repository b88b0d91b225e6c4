package deploy

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
)

const kubernetesGuide = "deploy/kubernetes.md"

// kubernetesProfile confines the operator to a namespace, and replaces the registry with a copy to the nodes.
const kubernetesProfile = `export KUBECONFIG=$PWD/.kubeconfig DOCKER_HOST=$LEASEMQ_DOCKER_HOST BUILDX_BUILDER=default
REGISTRY=$NAMESPACE.invalid
docker() { if [ "$1" = push ]; then "$LEASEMQ_NODES" load "$2"; else command docker "$@"; fi; }
kubectl() { confirmed command kubectl "$@"; }
broker() { kubectl exec -i service/leasemq -- broker "$@"; }`

// helmRelease is the release "leasemq" on a real cluster.
type helmRelease struct {
	*drill
	tag     string // of the image that the brokers must run
	brokers int
}

// TestKubernetesGuide runs the commands of the guide in a new namespace, which enforces the restricted Pod Security Standard.
func TestKubernetesGuide(t *testing.T) {
	guideSetting(t, "LEASEMQ_KUBE_CONTEXT")
	guideSetting(t, "LEASEMQ_DOCKER_HOST")
	guideSetting(t, "LEASEMQ_NODES")
	k := &helmRelease{drill: newDrill(t), tag: "1", brokers: 3}
	k.createNamespace()
	k.guide("Run on Kubernetes")
	k.secure()
	k.perform(k.checkRelease,
		procedure{"recover from a failed job", k.recoverFailedUpgrade},
		procedure{"change a password", k.changePassword},
		procedure{"change permissions and roll back", k.rollBack},
		procedure{"rotate the access key", k.rotateKey},
		procedure{"renew the certificate", func() { k.expectChange(k.certificates, k.renewCertificate) }},
		procedure{"rotate the cluster secret in rolling restarts", func() {
			k.expectChange(k.clusterSecrets, func() { k.guide("Rotate the cluster secret") })
		}},
		procedure{"replace a broker", func() { k.guide("Replace a broker", "leasemq-N", "leasemq-1") }},
		procedure{"restore a backup from another node", k.restoreScheduledBackup},
		procedure{"install on old volumes", k.reinstall},
		procedure{"replace a dead node", k.replaceDeadNode},
		procedure{"enlarge the volumes", k.enlargeVolumes},
	)
}

// TestKubernetesDatabaseGuide runs the chart without volumes, on a PostgreSQL server on this machine. It begins with volumes,
// to follow the guide's way of removing them.
func TestKubernetesDatabaseGuide(t *testing.T) {
	guideSetting(t, "LEASEMQ_KUBE_CONTEXT")
	guideSetting(t, "LEASEMQ_DOCKER_HOST")
	guideSetting(t, "LEASEMQ_NODES")
	const guide, heading = "deploy/database.md", "Deploy on Kubernetes"
	k := &helmRelease{drill: newDrill(t), tag: "1", brokers: 2}
	k.createNamespace()

	// A connection to the API server shows at which address the nodes reach this machine.
	conn, err := net.Dial("tcp", k.sh("kubectl get service kubernetes -n default -o jsonpath='{.spec.clusterIP}'")+":443")
	noError(t, err)
	host, _, _ := net.SplitHostPort(conn.LocalAddr().String())
	noError(t, conn.Close())
	k.sh("kubectl create secret generic leasemq-database --from-literal 'url=" + postgrestest.StartAt(t, host).URL() + "'")

	before, after, _ := strings.Cut(k.script("Run on Kubernetes"), "helm install")
	k.sh(before)
	k.editValues(documented(t, guide, heading, "yaml helm")[0])
	k.editValues("persistence: {enabled: true}")
	k.sh("helm install" + after)
	k.secure()
	deletePods := func(flags string) func() {
		return func() {
			k.sh("kubectl delete pod leasemq-0 leasemq-1 " + flags)
			k.await("kubectl wait --for=condition=Ready --timeout=5m pod/leasemq-0 pod/leasemq-1")
		}
	}
	k.perform(k.checkRelease,
		procedure{"remove the volumes", func() {
			k.editValues("persistence: {enabled: false}")
			k.follow(guide, heading)
			if claims := k.sh("kubectl get pvc -o name"); claims != "" {
				k.t.Errorf("claims remain: %s", claims)
			}
		}},
		procedure{"change a password", k.changePassword},
		procedure{"delete all pods", deletePods("")},
		procedure{"kill all pods", deletePods("--force --grace-period=0")},
		procedure{"upgrade the image", func() {
			k.pushSecondImage()
			k.guide("Upgrade")
		}},
	)
}

func (k *helmRelease) guide(heading string, replacements ...string) string {
	k.t.Helper()
	return k.follow(kubernetesGuide, heading, replacements...)
}

func (k *helmRelease) script(heading string) string {
	return strings.Join(documented(k.t, kubernetesGuide, heading, "sh"), "")
}

func (k *helmRelease) secret(key string) string {
	return k.sh("kubectl get secret leasemq -o jsonpath='{.data." + key + "}' | base64 -d")
}

func (k *helmRelease) setSecret(key string) (value string) {
	value = rand.Text()
	k.sh(fmt.Sprintf(`kubectl patch secret leasemq -p "stringData: {%s: '%s'}"`, key, value))
	return value
}

func (k *helmRelease) nodeOf(pod string) string {
	return k.sh("kubectl get pod " + pod + " -o jsonpath='{.spec.nodeName}'")
}

// editValues sets values in the sections of values.yaml.
func (k *helmRelease) editValues(text string) {
	var values, changes map[string]map[string]any
	noError(k.t, yaml.Unmarshal([]byte(k.sh("cat values.yaml")), &values))
	noError(k.t, yaml.Unmarshal([]byte(text), &changes))
	for name, section := range changes {
		if values[name] == nil {
			values[name] = map[string]any{}
		}
		maps.Copy(values[name], section)
	}
	edited, err := json.Marshal(values)
	noError(k.t, err)
	noError(k.t, os.WriteFile(k.dir+"/values.yaml", edited, 0o644))
}

func (k *helmRelease) createNamespace() {
	k.dir = newClone(k.t)
	k.sh(`umask 077; kubectl config view --minify --flatten --context "$LEASEMQ_KUBE_CONTEXT" > .kubeconfig`)
	k.profile = "NAMESPACE=leasemq-guide-" + strings.ToLower(rand.Text()[:8]) + "\n" + kubernetesProfile
	k.sh(`kubectl config set-context --current --namespace "$NAMESPACE"; kubectl create namespace "$NAMESPACE"`)
	k.t.Cleanup(func() {
		if k.t.Failed() {
			k.t.Log(k.try(`kubectl get pods,pvc,events -o wide
kubectl logs --prefix --tail 40 --ignore-errors --request-timeout 20s -l app.kubernetes.io/instance=leasemq`))
		}
		k.sh(`docker images --format '{{.Repository}}:{{.Tag}}' "$REGISTRY/leasemq" | xargs -r docker rmi
kubectl delete namespace "$NAMESPACE"`)
	})
	k.sh(`kubectl label namespace "$NAMESPACE" pod-security.kubernetes.io/enforce=restricted`)
}

// secure turns on TLS and adds a user.
func (k *helmRelease) secure() {
	k.sh(`"$LEASEMQ_BROKER" init leasemq --host mq.example.org --host "leasemq-admin.$NAMESPACE.svc"`) // only as a CA
	k.storeCertificate()
	k.editValues("tls: {secretName: certificate}")
	k.editValues("networkPolicy: {adminFrom: [{ipBlock: {cidr: 0.0.0.0/0}}]}") // the test runs outside the cluster
	k.editValues(documented(k.t, kubernetesGuide, "Change users and permissions", "yaml helm")[0])
	k.grant("billing sends", stompAttempt("billing", k.setSecret("billing-password"), "SEND", "invoices"))
	k.guide("Upgrade")
	k.useServices()
	k.usePassword(k.secret("app-password"))
	k.useKey("app", k.secret("sqs-secret-key"))
	k.useAdminPassword(k.guide("Connect applications"))
	k.useAdminToken(k.secret("admin-token"))
}

func (k *helmRelease) useServices() {
	k.useBrokers(k.sh("kubectl get service leasemq -o jsonpath='{.spec.clusterIP}'"))
	k.app.brokers[0].adminHost = k.sh("kubectl get service leasemq-admin -o jsonpath='{.spec.clusterIP}'")
}

func (k *helmRelease) storeCertificate() {
	k.sh(`cd leasemq; kubectl create secret generic certificate --type kubernetes.io/tls --dry-run=client -o yaml \
--from-file tls.crt=server.pem --from-file tls.key=server-key.pem --from-file ca.crt=ca.pem | kubectl apply -f -`)
}

func (k *helmRelease) renewCertificate() {
	k.sh(`"$LEASEMQ_BROKER" cert renew leasemq`)
	k.storeCertificate()
}

// checkRelease requires healthy brokers with the intended image, and a successful revision.
func (k *helmRelease) checkRelease() {
	k.sh("kubectl rollout status statefulset/leasemq --timeout=5m")
	k.awaitHealthy()
	images := k.sh(fmt.Sprintf("kubectl get pod leasemq-{0..%d} -o jsonpath='{.items[*].spec.containers[0].image}'", k.brokers-1))
	if strings.Count(images, "/leasemq:"+k.tag) != k.brokers {
		k.t.Fatalf("the brokers run %s, want the tag %s", images, k.tag)
	}
	expectText(k.t, k.sh("helm status leasemq"), "STATUS: deployed")
}

// appSends is an attempt with the current password of "app", so that only its permissions decide.
func (k *helmRelease) appSends(queue string) attempt {
	return func(ctx context.Context, e endpoint) error {
		return stompAttempt("app", *k.app.password.Load(), "SEND", queue)(ctx, e)
	}
}

// recoverFailedUpgrade changes the image and revokes a permission, while a password from the CLI makes the job fail.
func (k *helmRelease) recoverFailedUpgrade() {
	k.grant("app sends to payroll", k.appSends("payroll"))
	k.useAdminPassword(k.sh("broker user set admin --generate"))
	k.setSecret("admin-password")
	k.pushSecondImage()
	k.editValues(`auth: {appRules: ["queue all *", "queue deny payroll", "topic all #"]}`)
	_, err := k.try(k.script("Upgrade"))
	expectText(k.t, fmt.Sprint(err), "UPGRADE FAILED", "leasemq-definitions")
	k.checkAccess() // the job has changed nothing

	k.guide("If the Job fails", "apply", "apply --force")
	k.revoke("app sends to payroll")
	k.useAdminPassword(k.guide("Connect applications"))
}

// pushSecondImage makes the next upgrade change the image.
func (k *helmRelease) pushSecondImage() {
	k.tag = "2"
	k.sh(`docker tag "$REGISTRY"/leasemq:{1,2}; docker push "$REGISTRY/leasemq:2"`)
	k.editValues(`image: {tag: "2"}`)
}

func (k *helmRelease) changePassword() {
	k.guide("Change a password")
	k.usePassword(k.secret("app-password"))
}

func (k *helmRelease) rollBack() {
	k.sh("cp values.yaml saved.yaml")
	k.editValues(`files: {acl: "user billing\nqueue all invoices*\nqueue all refunds"}`)
	k.guide("Upgrade")
	k.grant("billing refunds", stompAttempt("billing", k.secret("billing-password"), "SEND", "refunds"))
	k.checkAccess()
	k.sh("helm rollback leasemq --wait; cp saved.yaml values.yaml")
	k.revoke("billing refunds")

	// The job refuses to overwrite this password, which leaves the rollback pending.
	revision := k.sh(`helm history leasemq --max 1 | awk 'END {print $1}'`)
	rollback := strings.Replace(inline(k.t, kubernetesGuide, "helm rollback leasemq REVISION --wait"), "REVISION", revision, 1)
	generated := adminAttempt(basicAuth("admin", k.sh("broker user set admin --generate")), "users")
	if _, err := k.try(rollback); err == nil {
		k.t.Fatal("the rollback has overwritten a password that was set with the CLI")
	}
	k.guide("If the Job fails", "apply", "apply --force", strings.TrimSpace(k.script("Upgrade")), rollback)
	k.revoked = append(k.revoked, revocation{"generated password of admin", generated}) // the Secret's is valid again

	// This would stop the application's subscriptions, so the job must change nothing.
	k.editValues(`auth: {appRules: ["queue all *"]}`)
	_, err := k.try(k.script("Upgrade"))
	expectText(k.t, fmt.Sprint(err), "UPGRADE FAILED", "leasemq-definitions")
	k.app.verify(k.t)
	k.sh("cp saved.yaml values.yaml")
	k.guide("Upgrade")
}

func (k *helmRelease) rotateKey() {
	steps := documented(k.t, kubernetesGuide, "Rotate the access key", "sh")
	k.useKey("app-2", k.sh(steps[0]))
	k.app.awaitProgress(k.t)
	k.sh(steps[1])
	k.useKey("app", k.secret("sqs-secret-key"))
	k.sh(steps[2])
}

func (k *helmRelease) restoreScheduledBackup() {
	k.sh(`kubectl apply -f - <<< 'apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: leasemq-backups}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}'`)
	k.editValues(documented(k.t, kubernetesGuide, "Back up", "yaml helm")[0])
	k.guide("Upgrade")

	// A damaged archive must end the procedure before any broker stops.
	k.guide("Back up")
	_, err := k.try("truncate --size 2000 monday.tar\n" + k.script("Restore a backup"))
	if replicas := k.sh("kubectl get statefulset leasemq -o jsonpath='{.spec.replicas}'"); err == nil || replicas != "3" {
		k.t.Fatalf("a damaged archive left %s brokers, with the error %v", replicas, err)
	}

	k.restore(func() {
		// The first job decides where the volume is, so keep it away from the broker that is restored.
		k.sh(`kubectl create job backup --from cronjob/leasemq-backup --dry-run=client -o yaml |
kubectl patch --local -f - -o yaml -p 'spec: {template: {spec: {nodeSelector: {kubernetes.io/hostname: ` + k.nodeOf("leasemq-2") + `}}}}' |
kubectl create -f -
kubectl wait --for=condition=Complete --timeout=5m job/backup`)
		k.guide("Copy a backup off the cluster")
		k.changePassword()
		k.sh("broker queue create after-backup")
	}, func() { k.guide("Restore a backup") })
	if strings.Contains(k.await("broker queue ls"), "after-backup") {
		k.t.Error("the cluster has kept its data instead of that of the backup")
	}
}

// reinstall changes a password and removes a user while the chart is not installed.
func (k *helmRelease) reinstall() {
	k.sh(inline(k.t, kubernetesGuide, "helm uninstall leasemq --wait"))
	k.app.stop()
	k.usePassword(k.setSecret("app-password"))
	k.editValues(`{config: {users: []}, files: {acl: ""}}`)
	k.revoke("billing sends")
	script := k.script("Run on Kubernetes")
	k.sh(script[strings.Index(script, "helm install"):])
	k.useServices()
	k.app.start(k.owner)
}

// replaceDeadNode cuts the power of the primary's node. The node returns as the new machine, once its volume is given up.
func (k *helmRelease) replaceDeadNode() {
	pods := []string{"leasemq-0", "leasemq-1", "leasemq-2"}
	primary := slices.IndexFunc(pods, func(pod string) bool {
		_, err := k.try("kubectl exec " + pod + " -- broker health --primary")
		return err == nil
	})
	if primary < 0 {
		k.t.Fatal("the cluster has no primary")
	}
	node := k.nodeOf(pods[primary])
	powerOn := sync.OnceFunc(func() { k.sh(`"$LEASEMQ_NODES" on ` + node) })
	defer powerOn()
	k.sh(`"$LEASEMQ_NODES" off ` + node)
	k.measureInterruption(func() {
		k.sh("kubectl wait --for=condition=Ready=false --timeout=5m pod/" + pods[primary])
		k.app.verify(k.t)
	})
	k.sh("broker queue ls")
	k.guide("If its machine is dead", "leasemq-N", pods[primary])
	powerOn()
}

// measureInterruption logs how sends on new connections fare while f runs.
func (k *helmRelease) measureInterruption(f func()) {
	began := time.Now()
	var attempts, failures, attemptsUntilLastFailure int
	var firstSuccess, lastFailure time.Duration
	stop := k.app.run(k.t, map[string]session{"probe": func(ctx context.Context, e endpoint) error {
		limited, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		err := k.appSends("orders")(limited, e)
		attempts++
		if err != nil && ctx.Err() == nil {
			failures++
			attemptsUntilLastFailure = attempts
			lastFailure = time.Since(began)
		} else if firstSuccess == 0 {
			firstSuccess = time.Since(began)
		}
		return err
	}})
	f()
	stop()
	k.t.Logf("the first send succeeded after %.1f s; %d of %d new connections failed in the first %.0f s",
		firstSuccess.Seconds(), failures, attemptsUntilLastFailure, lastFailure.Seconds())
}

func (k *helmRelease) enlargeVolumes() {
	class := k.sh("kubectl get pvc data-leasemq-0 -o jsonpath='{.spec.storageClassName}'")
	if k.sh("kubectl get storageclass "+class+" -o jsonpath='{.allowVolumeExpansion}'") != "true" {
		k.t.Skip("the storage class cannot enlarge volumes")
	}
	k.editValues("persistence: {size: 50Gi}")
	k.guide("Enlarge (resize) the volumes")
	expectText(k.t, k.sh("kubectl get pvc data-leasemq-{0,1,2} -o jsonpath='{.items[*].spec.resources.requests.storage}'"), "50Gi 50Gi 50Gi")
}
