package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins/passwd"
)

// definedCluster is a cluster in which every node has its own users file and configuration. The files have numbered
// versions. Version n has the users root, device-n and spare-n, and only version 0 has a short retention.
type definedCluster struct {
	*harness.Cluster
	t         *testing.T
	passwords map[string]string
	lines     map[string]string // of the users file, by user
	versions  map[*harness.Member]int
	latest    int
	revoked   []string
}

func startDefinedCluster(t *testing.T, shards int, args ...string) *definedCluster {
	c := &definedCluster{t: t, passwords: map[string]string{}, lines: map[string]string{}, versions: map[*harness.Member]int{}}
	c.Cluster = harness.StartShardsWith(t, shards, func(m *harness.Member) {
		m.Token = "token-for-every-node"
		m.Args = append(m.Args, "--config", c.writeFiles(m, 0))
	}, args...)
	return c
}

func retentionOf(version int) string {
	if version == 0 {
		return "1s"
	}
	return fmt.Sprint(version+1, "d")
}

func (c *definedCluster) writeFiles(m *harness.Member, version int) (config string) {
	users := ""
	for _, name := range []string{"root", fmt.Sprint("device-", version), fmt.Sprint("spare-", version)} {
		if c.lines[name] == "" {
			var err error
			c.passwords[name], c.lines[name], err = passwd.Generate(name)
			must(c.t, err)
		}
		users += strings.TrimSpace(c.lines[name]) + "\n"
	}
	write := func(name, content string) string {
		path := filepath.Join(filepath.Dir(m.Dir), name)
		must(c.t, os.WriteFile(path+".new", []byte(content), 0o600))
		must(c.t, os.Rename(path+".new", path))
		return path
	}
	c.versions[m] = version
	return write("broker.yaml", fmt.Sprintf(`users_file: %s
frontends: [stomp]
node: {expiry_grace: 0s}
admin: {tokens: [{name: test, role: admin, secret: %q}], roles: {admin: [root, device-0]}}
policies: [{match: jobs, retention: %s}]
`, write("users", users), m.Token, retentionOf(version)))
}

// call makes an admin request as a user, or with the node's token if the name is empty.
func (c *definedCluster) call(m *harness.Member, user, request, body string, out any) error {
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(c.t.Context(), method, "http://"+m.Addr("admin")+"/api/v1"+path, strings.NewReader(body))
	must(c.t, err)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", "Bearer "+m.Token)
	if user != "" {
		r.SetBasicAuth(user, c.passwords[user])
	}
	r.Close = true
	response, err := (&http.Client{Timeout: clusterTimeout}).Do(r)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	b, err := io.ReadAll(response.Body)
	if response.StatusCode/100 != 2 {
		return fmt.Errorf("%s on %s: %s: %s", request, m.Name, response.Status, b)
	}
	if err != nil || out == nil {
		return err
	}
	return json.Unmarshal(b, out)
}

// do retries a request, which can fail during a failover.
func (c *definedCluster) do(m *harness.Member, request, body string, out any) {
	c.t.Helper()
	retry(c.t, request, func() error { return c.call(m, "", request, body, out) })
}

// edit puts the next version of the files on one node, and applies it through that node.
func (c *definedCluster) edit(m *harness.Member) {
	c.revoked = append(c.revoked, fmt.Sprint("device-", c.latest))
	c.latest++
	config := c.writeFiles(m, c.latest)
	retry(c.t, "apply the files", func() error {
		out, code := c.run(m, "definitions", "apply", "-c", config, "--yes")
		if code != 0 && !strings.Contains(out, "may still grant the previous access") { // a shard may be away
			return errors.New(out)
		}
		return nil
	})
}

// run runs a command with the node's token, and returns its output and exit code.
func (c *definedCluster) run(m *harness.Member, args ...string) (string, int) {
	out, err := runBroker(c.t, append(args, "--admin", "http://:"+m.Token+"@"+m.Addr("admin"))...)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return out, exit.ExitCode()
	}
	must(c.t, err)
	return out, 0
}

// expect runs a command, and checks its exit code and a part of its output.
func (c *definedCluster) expect(m *harness.Member, wantCode int, want string, args ...string) {
	c.t.Helper()
	if out, code := c.run(m, args...); code != wantCode || !strings.Contains(out, want) {
		c.t.Fatalf("%q: got exit code %d, want %d and %q in the output:\n%s", args, code, wantCode, want, out)
	}
}

func (c *definedCluster) load(m *harness.Member, version int) {
	c.t.Logf("%s loads version %d of %d", m.Name, version, c.latest)
	c.writeFiles(m, version)
	retry(c.t, "reload", func() error {
		var result adminapi.Reloaded
		err := c.call(m, "", "POST /reload", "", &result)
		if version == c.latest && len(result.Warnings)+len(result.Errors) > 0 {
			return fmt.Errorf("not in effect: %+v", result)
		}
		return err
	})
}

// disable disables the current spare user, and returns the shards that have not applied that.
func (c *definedCluster) disable(m *harness.Member) []int {
	var result struct {
		PendingShards []int `json:"pending_shards"`
	}
	name := fmt.Sprint("spare-", c.latest)
	c.do(m, "POST /users/"+name+"/disable?discard=true", "", &result)
	c.revoked = append(c.revoked, name)
	return result.PendingShards
}

func (c *definedCluster) login(m *harness.Member, user string) (*harness.STOMPClient, error) {
	return harness.TryDialSTOMP(c.t, m.Addr("stomp"), "login", user, "passcode", c.passwords[user])
}

// connect logs in as the current device.
func (c *definedCluster) connect(m *harness.Member) (client *harness.STOMPClient) {
	retry(c.t, "log in on "+m.Name, func() (err error) {
		client, err = c.login(m, fmt.Sprint("device-", c.latest))
		return err
	})
	return client
}

// storeBacklog creates the queue jobs on a shard, with a message that version 0 would discard.
func (c *definedCluster) storeBacklog(s *harness.Shard) {
	c.do(s.Primary(), "POST /queues", fmt.Sprintf(`{"name": "jobs", "settings": {"shards": [%d]}}`, s.Number), nil)
	c.connect(s.Primary()).Must(c.t, "SEND", "backlog", "destination", "/queue/jobs")
	time.Sleep(time.Second) // the retention of version 0
}

func (c *definedCluster) receiveBacklog(s *harness.Shard) {
	client := c.connect(s.Primary())
	client.Subscribe(c.t, "jobs", "auto")
	client.Next(c.t)
}

// check fails if a shard accepts one of the users, or does not have the latest policy. It retries only while the shard is
// unavailable.
func (c *definedCluster) check(s *harness.Shard, revoked ...string) {
	c.t.Helper()
	m := s.Primary()
	for _, user := range revoked {
		retry(c.t, "get a response to a login", func() error {
			_, err := c.login(m, user)
			if err == nil {
				c.t.Fatalf("the revoked user %s has logged in on %s", user, m.Name)
			}
			if errors.As(err, new(*harness.STOMPError)) {
				return nil
			}
			return err
		})
	}
	c.connect(m)
	var queue struct {
		Settings struct{ Retention string } `json:"effective_settings"`
	}
	c.do(m, "GET /queues/jobs", "", &queue)
	if got, want := queue.Settings.Retention, retentionOf(c.latest); got != want {
		c.t.Fatalf("the retention on %s is %s, want %s", m.Name, got, want)
	}
}

// failOver ends the term of a shard's primary, which returns with the same or with somewhat newer files.
func (c *definedCluster) failOver(s *harness.Shard, random *rand.Rand) {
	for _, m := range s.Members {
		retry(c.t, "wait for "+m.Name, func() error { return m.Get("/readyz", nil) })
	}
	old, fault := s.Primary(), []string{"kill", "stop", "pause", "kill its shard"}[random.IntN(4)]
	c.t.Logf("primary %s: %s", old.Name, fault)
	switch fault {
	case "pause":
		old.Pause()
		s.Primary(old)
		old.Resume()
		return
	case "stop":
		old.Stop()
	case "kill":
		old.Kill()
		s.Primary()
	default:
		s.Kill()
	}
	c.writeFiles(old, min(c.latest, c.versions[old]+random.IntN(2)))
	s.Start()
}

// LEASEMQ_KILLS sets the number of failovers.
func TestDefinitionsSurviveRandomFailovers(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	for _, setup := range []struct {
		name   string
		shards int
		args   []string
	}{{"cluster", 1, nil}, {"async", 1, []string{"--cluster-ack", "async"}}, {"shards", 2, nil}} {
		t.Run(setup.name, func(t *testing.T) {
			c, random := startDefinedCluster(t, setup.shards, setup.args...), harness.NewRand(t)
			pick := func(members []*harness.Member) *harness.Member { return members[random.IntN(len(members))] }
			last := c.Shards[setup.shards-1]
			c.edit(last.Standby())
			c.storeBacklog(last)
			for range faultCount(t, 4) {
				c.edit(pick(c.Brokers()))
				retry(t, "disable a user on all shards", func() error {
					if pending := c.disable(pick(c.Members())); len(pending) > 0 {
						return fmt.Errorf("shards %v are pending", pending)
					}
					return nil
				})
				c.failOver(c.Shards[random.IntN(setup.shards)], random)
				lagging := pick(c.Members())
				c.load(lagging, min(c.latest, c.versions[lagging]+1))
				// Try the revoked users that some file still has.
				users := map[string]bool{fmt.Sprint("spare-", c.latest): true}
				for _, version := range c.versions {
					users[fmt.Sprint("device-", min(version, c.latest-1))] = true
				}
				for _, s := range c.Shards {
					c.check(s, slices.Collect(maps.Keys(users))...)
				}
			}
			c.receiveBacklog(last)
			for _, m := range c.Members() {
				c.load(m, c.latest)
			}
			last.AwaitHealthy()
		})
	}
}

func TestDefinitionsReachAShardThatWasAway(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startDefinedCluster(t, 2)
	home, away := c.Shards[0], c.Shards[1]
	connected := c.connect(away.Standby())
	c.edit(home.Standby())
	if err := connected.Do("SEND", "", "destination", "/queue/other"); err == nil {
		t.Error("a removed user's connection to another shard still works")
	}
	c.storeBacklog(away)
	for _, m := range home.Members[:2] {
		config := c.writeFiles(m, c.versions[m])
		text, err := os.ReadFile(config)
		must(t, err)
		must(t, os.WriteFile(config, []byte(strings.Replace(string(text), "retention: "+retentionOf(c.versions[m]), "retention: 2ms", 1)), 0o600))
		c.expect(m, 6, "would discard about 1 message;", "definitions", "apply", "-c", config, "--if-safe")
	}

	away.Kill()
	c.edit(home.Primary())
	if pending := c.disable(home.Standby()); !slices.Equal(pending, []int{1}) {
		t.Errorf("the pending shards are %v, want shard 1", pending)
	}
	away.Start()
	c.AwaitActive(home, away)
	c.check(away, c.revoked...)

	// Without shard 0, the shard uses its stored copy rather than its files.
	home.Kill()
	away.Kill()
	away.Start()
	c.check(away, c.revoked...)
	c.receiveBacklog(away)
}

func TestDefinitionsThatAShardHasMissedSaveItsBacklog(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startDefinedCluster(t, 2)
	home, away := c.Shards[0], c.Shards[1]
	c.do(home.Primary(), "POST /queues", `{"name": "jobs", "settings": {"shards": [1]}}`, nil)
	home.Kill() // from now on, the short retention is paused
	c.connect(away.Primary()).Must(t, "SEND", "backlog", "destination", "/queue/jobs")
	away.Kill()
	home.Start()
	c.edit(home.Primary())
	home.Kill()
	away.Start()
	away.Primary() // it opens its engine with the old policy
	home.Start()
	c.AwaitActive(home, away)
	c.receiveBacklog(away)
}

func TestOnlyTokensWorkAfterARestartWithoutAQuorum(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startDefinedCluster(t, 1)
	s := c.Shards[0]
	outdated, witness := s.Primary(), s.Members[2]
	must(t, c.call(outdated, "device-0", "GET /node", "", nil))
	c.edit(s.Standby())
	outdated.Stop()
	for _, m := range []*harness.Member{witness, outdated} {
		s.Kill()
		m.Start()
		must(t, c.call(m, "", "GET /node", "", nil))
		for _, user := range []string{"root", "device-0"} {
			if err := c.call(m, user, "GET /node", "", nil); !strings.Contains(fmt.Sprint(err), "503") {
				t.Errorf("%s on %s: got %v, want status 503", user, m.Name, err)
			}
		}
	}
}

func TestDefinitionsChangeOnlyByCommand(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startDefinedCluster(t, 1)
	s := c.Shards[0]
	m := s.Standby()
	expectLogin := func(user string, want bool) {
		t.Helper()
		if _, err := c.login(s.Primary(), user); (err == nil) != want {
			t.Fatalf("login of %s: got error %v, want success: %t", user, err, want)
		}
	}
	var config string
	for _, broker := range c.Brokers() {
		config = c.writeFiles(broker, 1)
		c.expect(broker, 0, "run 'broker definitions apply'", "reload")
	}
	apply := func(code int, want string, flags ...string) {
		t.Helper()
		c.expect(m, code, want, append([]string{"definitions", "apply", "-c", config}, flags...)...)
	}
	requireContains(t, metricsWithToken(t, m), "broker_config_unapplied 1")
	apply(2, "pass --yes")
	apply(0, "remove user device-0", "--dry-run")
	c.expect(m, 0, "then run 'broker reload'", "reload")
	c.expect(m, 0, "saved access key", "user", "key", "add", "rotated", "--user", "device-0", "--yes")
	apply(0, `user "device-0" can still log in with the access key "rotated" from the API`, "--dry-run")
	apply(2, "no such file", "--yes", "--acl-file", config+".missing")
	apply(2, "witness", "--yes", "--set", "cluster.witness=true")
	expectLogin("device-0", true)
	expectLogin("device-1", false)

	c.expect(m, 0, "make the same change there", "user", "set", "root", "--generate")
	apply(6, "nothing was changed", "--if-safe")
	expectLogin("device-0", true)
	apply(6, `kept the API's version of user "root"`, "--yes")
	expectLogin("device-0", false)
	expectLogin("device-1", true)
	expectLogin("root", false)
	apply(0, "--force uses the files' version", "--dry-run", "--force")
	apply(0, "change the password of user root", "--yes", "--force")
	expectLogin("root", true)
	apply(0, "nothing was changed")
	c.latest = 1
	c.load(m, c.latest) // waits until the reload has no warning
}

func metricsWithToken(t *testing.T, m *harness.Member) string {
	_, body, err := harness.Get(t, "http://:"+m.Token+"@"+m.Addr("admin")+"/metrics")
	must(t, err)
	return string(body)
}

func TestOnlyTheClustersDefinitionsTurnOnChecks(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	s := harness.StartShards(t, 1).Shards[0]
	config := filepath.Join(t.TempDir(), "broker.yaml")
	must(t, os.WriteFile(config, []byte("users: [{name: root, password: secret}]\nadmin: {roles: {admin: [root]}}"), 0o600))
	s.Kill()
	for _, m := range s.Members[:2] {
		m.Args = append(m.Args, "--config", config)
	}
	s.Start()
	primary, witness := s.Primary(), s.Members[2]
	retry(t, "connect without a password", func() error {
		_, err := harness.TryDialSTOMP(t, primary.Addr("stomp"))
		return err
	})
	awaitOutput(t, primary, "nothing was changed, because", "definitions", "apply", "-c", config, "--if-safe")
	runOn(t, primary, "definitions", "apply", "-c", config, "--yes")
	if _, err := harness.TryDialSTOMP(t, primary.Addr("stomp")); err == nil {
		t.Error("a client without a password was admitted")
	}

	// The witness has no access settings of its own, and must not forget that the cluster has some.
	retry(t, "wait until the witness has the roles", func() error {
		_, err := os.Stat(filepath.Join(witness.Dir, "secured"))
		return err
	})
	s.Kill()
	witness.Start()
	response, err := http.Get("http://" + witness.Addr("admin") + "/api/v1/node")
	must(t, err)
	defer response.Body.Close()
	if response.StatusCode != http.StatusUnauthorized {
		t.Errorf("an anonymous request without a quorum: got %s, want status 401", response.Status)
	}
	must(t, witness.Get("/api/v1/node", nil)) // with its local token
}
