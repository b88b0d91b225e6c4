package security

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func sqsFixture(t *testing.T) *fixture { return newFixture(t, driver{name: "sqs", login: loginSQS}) }

func TestAuditFileRecordsEachChangeOnce(t *testing.T) {
	f := sqsFixture(t)
	file := filepath.Join(f.dir, "audit.log")
	f.start("--log-audit-file", file)
	c := f.as("alice").(sqsClient)
	// wantEntry checks the entry in the audit log file. It then removes the file to simulate log rotation.
	wantEntry := func(want string) {
		t.Helper()
		var b []byte
		f.await(want, func() bool { b, _ = os.ReadFile(file); return len(b) > 0 })
		var e struct{ Protocol, User, Remote, Action, Resource string }
		must(t, json.Unmarshal(b, &e))
		if !strings.HasPrefix(strings.Join([]string{e.Protocol, e.User, e.Action, e.Resource, e.Remote}, ","), want+",127.0.0.1:") {
			t.Errorf("got audit log entry %s, want the fields %s and the client's address", b, want)
		}
		must(t, os.Remove(file))
	}
	must(t, c.call("SetQueueAttributes", onQueue("a-q", `"Attributes":{"DelaySeconds":"1"}`)))
	wantEntry("sqs,alice,queue.configure,a-q")
	must(t, c.call("PurgeQueue", onQueue("a-q")))
	wantEntry("sqs,alice,queue.purge,a-q")
	must(t, c.call("DeleteQueue", onQueue("a-q")))
	wantEntry("sqs,alice,queue.delete,a-q")
	f.admin("GET", "/api/v1/node")
	wantEntry("admin,token:local,login,api")
	f.admin("DELETE", "/api/v1/queues/b-q")
	wantEntry("admin,token:local,queue.delete,b-q")

	must(t, os.Mkdir(file, 0o700))
	must(t, c.create("a-new"))
	f.await("the entry in the main log", func() bool { return f.logged("audit file write failed", "a-new") == 1 })
}

func TestDenyPolicyIsRejectedWithAccessKeys(t *testing.T) {
	policy := func(effect string) string {
		return fmt.Sprintf(`{"Policy":%q}`, `{"Statement":{"Effect":"`+effect+`","Principal":"*","Action":"sqs:SendMessage"}}`)
	}
	f := sqsFixture(t)
	f.passwords, f.acl = nil, "user *\nqueue all *\n"
	f.start()
	set := func(queue, effect string) error {
		return f.as("alice").(sqsClient).call("SetQueueAttributes", onQueue(queue, `"Attributes":`+policy(effect)))
	}
	must(t, set("a-q", "Deny"))

	f.passwords = map[string]string{"alice": password}
	f.reload()
	f.await("a warning about the stored policy", func() bool { return strings.Contains(f.admin("GET", "/api/v1/node"), "is closed to SQS clients") })
	f.wantError(f.as("alice").(sqsClient).call("ReceiveMessage", onQueue("a-q")), "The queue a-q is closed")
	const rejected = "Deny statements are not enforced"
	for _, effect := range []string{"Deny", "deny", `\u0044eny`} {
		f.wantError(set("b-q", effect), rejected)
	}
	f.wantError(f.as("alice").(sqsClient).call("CreateQueue", `{"QueueName":"new","Attributes":`+policy("Deny")+`}`), rejected)
	_, err := f.tryAdmin("PATCH", "/api/v1/queues/b-q", `{"sqs_attributes":`+policy("Deny")+`}`)
	f.wantError(err, rejected)
	must(t, set("a-q", "Allow"))
	must(t, f.as("alice").(sqsClient).call("ReceiveMessage", onQueue("a-q")))
	f.await("the end of the warning", func() bool { return !strings.Contains(f.admin("GET", "/api/v1/node"), "is closed") })

	const tlsOnly = `{"Statement":[{"Effect":"Deny","Principal":"*","Condition":{"Bool":{"aws:SecureTransport":"false"}}}]}`
	must(t, f.as("alice").(sqsClient).call("CreateQueue", fmt.Sprintf(`{"QueueName":"new","Attributes":{"Policy":%q}}`, tlsOnly)))
	must(t, f.as("alice").(sqsClient).call("ReceiveMessage", onQueue("new"))) // loopback counts as secure
}

func TestAuditRecordsCertificateLoginAndBackupDownload(t *testing.T) {
	f := newFixture(t, driver{name: "admin"})
	f.yaml += "\nadmin: {roles: {admin: ['cert:ann']}}"
	client := http.Client{Timeout: timeout, Transport: &http.Transport{TLSClientConfig: f.startTLS("ann"), DisableKeepAlives: true}}
	res, err := client.Get("https://" + f.node.Listeners["admin_tls"] + "/api/v1/queues/a-q/export")
	must(t, err)
	must(t, res.Body.Close())
	f.wantAudit("login", "cert:ann", "method=certificate")
	f.wantAudit("read", "cert:ann", "action=queue.export resource=a-q")

	f.node = harness.StartNode(t, "--data", t.TempDir())
	f.admin("POST", "/api/v1/backups/download")
	f.wantAudit("read", `""`, "action=backup.download")
}
