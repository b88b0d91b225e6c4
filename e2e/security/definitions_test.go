package security

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// change makes a confirmed change of definitions below /api/v1 that must succeed.
func (f *fixture) change(method, path, body string) {
	f.t.Helper()
	_, err := f.tryAdmin(method, "/api/v1/"+path+"?discard=true", body)
	must(f.t, err)
}

// addCarol adds a user, an access key and their permissions through the API.
func (f *fixture) addCarol() {
	f.change("POST", "users", fmt.Sprintf(`{"name":"carol","password":%q,"rules":["queue all a-*","topic readwrite a/#"]}`, password))
	f.change("POST", "access-keys", fmt.Sprintf(`{"id":"carol","secret":%q}`, password))
	f.passwords["carol"] = password
}

func removeCarol(f *fixture) {
	f.change("DELETE", "users/carol", "")
}

func rotateCarol(f *fixture) {
	f.change("PATCH", "users/carol", `{"generate_password":true}`)
	f.change("POST", "access-keys", `{"id":"carol","replace":true}`)
}

func apiRevocationEndsConsumer(revoke func(*fixture)) func(*testing.T, *fixture) {
	return func(t *testing.T, f *fixture) {
		f.start()
		f.addCarol()
		f.wantError(f.as("carol").send("b-q"), f.denied)
		bob, carol := f.as("bob"), f.consumer("carol", "a-q")
		revoke(f)
		f.wantError(carol.next(), f.revoked)
		f.wantError(f.tryLogin("carol", password), f.badLogin)
		must(t, bob.send("b-q"))
	}
}

func apiPermissionsAndQuotasApply(_ *testing.T, f *fixture) {
	f.start()
	f.addCarol()
	f.change("PUT", "quotas/carol", `{"connections":1}`)
	carol := f.consumer("carol", "a-q")
	f.wantError(f.tryLogin("carol", password), f.overQuota)
	f.change("DELETE", "permissions/user:carol", "")
	f.wantError(carol.next(), f.denied)
}

func disabledUserOfAFileStaysOut(t *testing.T, f *fixture) {
	f.start()
	alice := f.consumer("alice", "a-q")
	f.change("POST", "users/alice/disable", "")
	f.wantError(alice.next(), f.revoked)
	f.passwords["alice"] += "2"
	f.reload()
	f.wantError(f.tryLogin("alice", f.passwords["alice"]), f.badLogin)
	f.change("POST", "users/alice/enable", "")
	must(t, f.as("alice").send("a-q"))
}

func disabledCertificateIsRefused(t *testing.T, f *fixture) {
	f.passwords = nil
	config := f.startTLS("alice")
	c, err := f.login(t, tls.Client(f.dial(f.name+"_tls"), config), "", "")
	must(t, err)
	must(t, c.consume("a-q"))
	f.await("the consumer to be listed", func() bool { return f.consumes("alice", "a-q") })
	f.change("POST", "users/alice/disable", "")
	f.wantError(c.next(), f.revoked)
	_, err = f.login(t, tls.Client(f.dial(f.name+"_tls"), config), "", "")
	f.wantError(err, f.badLogin)
}

func TestDefinitionRoutesAreGuardedAndAudited(t *testing.T) {
	f := sqsFixture(t)
	f.passwords["root"], f.passwords["app"] = password, password
	f.yaml = "admin: {roles: {admin: [root], operator: [alice], monitor: [bob]}}"
	f.start()
	call := func(user, request string) int {
		parts := strings.SplitN(request+" ", " ", 3)
		req, err := http.NewRequest(parts[0], "http://"+f.node.Admin+"/api/v1/"+parts[1], strings.NewReader(parts[2]))
		must(t, err)
		req.Header.Set("Content-Type", "application/json")
		if user != "" {
			req.SetBasicAuth(user, password)
		}
		res, err := http.DefaultClient.Do(req)
		must(t, err)
		defer res.Body.Close()
		body, err := io.ReadAll(res.Body)
		must(t, err)
		if text := string(body); strings.Contains(text, secret) || strings.Contains(text, "$2a$") || strings.Contains(text, "$generated$") {
			t.Errorf("%s reveals a secret or a hash: %s", request, text)
		}
		return res.StatusCode
	}
	for _, c := range []struct{ request, audit string }{
		{`POST users {"name":"new","password":"` + password + `"}`, "user.set"},
		{`PATCH users/new {"role":"operator"}`, "role.set"},
		{`POST users/new/disable`, "user.disable"},
		{`POST users/new/enable`, "user.enable"},
		{`POST access-keys {"id":"new","secret":"` + password + `"}`, "access_key.set"},
		{`PUT permissions/user:new {"rules":["queue all *"]}`, "permission.set"},
		{`PUT policies/new {"match":"x","settings":{"delay":"1s"}}`, "policy.set"},
		{`POST definitions {"version":1,"quotas":[{"name":"new","queues":1}]}`, "quota.set"},
		{`PUT quotas/other {"queues":1}`, ""},
		{`POST permissions/test {"permission":"bridge"}`, ""},
		{`POST definitions/estimate {"policies":[]}`, ""},
		{`GET definitions`, ""},
		{`GET users`, ""},
		{`GET users/new`, ""},
		{`GET access-keys`, ""},
		{`GET permissions`, ""},
		{`GET permissions/user:new`, ""},
		{`GET quotas`, ""},
		{`GET quotas/new`, ""},
		{`GET policies`, ""},
		{`GET policies/new`, ""},
		{`DELETE policies/new`, "policy.delete"},
		{`DELETE quotas/new`, "quota.delete"},
		{`DELETE permissions/user:new`, "permission.delete"},
		{`DELETE access-keys/new`, "access_key.delete"},
		{`DELETE users/new`, "user.delete"},
	} {
		want := map[string]int{"": 401, "app": 403, "bob": 403, "alice": 403, "root": 200}
		if strings.HasPrefix(c.request, "GET quotas") || strings.HasPrefix(c.request, "GET policies") {
			want["bob"], want["alice"] = 200, 200
		}
		for user, status := range want {
			if got := call(user, c.request); got != status {
				t.Errorf("%s as %q: got status %d, want %d", c.request, user, got, status)
			}
		}
		if c.audit != "" {
			f.await("one audit entry for "+c.request, func() bool {
				return f.logged("audit=changed", "user=root remote=127.0.0.1:", "action="+c.audit, "new") == 1
			})
		}
	}
	for action, value := range map[string]string{"role.set": "operator", "permission.set": "queue all *"} {
		if f.logged("audit=changed", "action="+action, "value=", value) != 1 {
			t.Errorf("the audit entry of %s does not have the value %q", action, value)
		}
	}
	f.write("acl", bobRules)
	f.await("an audit entry for the edit", func() bool { return f.logged("audit=changed", "permission.delete", "user:alice", f.dir) == 1 })
}
