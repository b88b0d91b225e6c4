package cluster

import (
	"errors"
	"net/http"
	"regexp"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// addFirstKey adds a broker's first credential, and returns the admin login that the command prints, as USER:PASSWORD.
func addFirstKey(t *testing.T, admin string) string {
	t.Helper()
	out, err := runBroker(t, "user", "key", "add", "app", "--yes", "--admin", "http://"+admin)
	login := regexp.MustCompile(`BROKER_ADMIN_USER=(\S+) BROKER_ADMIN_PASSWORD=(\S+)`).FindStringSubmatch(out)
	if err != nil || login == nil {
		t.Fatalf("the first key printed no admin login (error %v):\n%s", err, out)
	}
	return login[1] + ":" + login[2]
}

// requireLogin checks that a node's admin API refuses anonymous clients, but admits the login and the local CLI.
func requireLogin(t *testing.T, admin, login string) {
	t.Helper()
	for prefix, want := range map[string]int{"": http.StatusUnauthorized, login + "@": http.StatusOK} {
		retry(t, "list the users", func() error {
			response, err := http.Get("http://" + prefix + admin + "/api/v1/users")
			if err != nil {
				return err
			}
			defer response.Body.Close()
			if response.StatusCode != want {
				return errors.New(response.Status)
			}
			return nil
		})
	}
	if out, err := runBroker(t, "user", "ls", "--admin", "http://"+admin); err != nil {
		t.Errorf("the local CLI failed: %v\n%s", err, out)
	}
}

func TestFirstCredentialSecuresEveryShard(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := harness.StartShards(t, 2)
	login := addFirstKey(t, c.Shards[1].Standby().Admin)
	for _, m := range c.Members() {
		requireLogin(t, m.Admin, login)
	}
	for i, s := range c.Shards {
		if _, err := harness.TryDialSTOMP(t, s.Primary().STOMP); err == nil {
			t.Errorf("shard %d admitted an anonymous client", i)
		}
	}
}

func TestPostgresFirstCredentialSecuresABrokerWithoutItsDisk(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	url := postgres().start(t).URL()
	old := startReplacement(t, url)
	old.awaitAdminText("/api/v1/queues", "200 OK")
	login := addFirstKey(t, old.admin)
	old.stop()
	replacement := startReplacement(t, url)
	replacement.awaitAdminText("/primaryz", "200 OK")
	requireLogin(t, replacement.admin, login)
}
