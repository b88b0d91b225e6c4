package promise

import (
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// durableRows returns the destinations that store a topic's messages for one subscriber or group.
func durableRows() (durable []row) {
	for _, r := range rows() {
		kind, _, _ := strings.Cut(r.name, "/")
		if kind == "durable subscription" || kind == "shared group" || r.name == "session/persistent" {
			durable = append(durable, r)
		}
	}
	return durable
}

// TestLimitAloneDropsNothing gives a subscription limits without an overflow setting.
func TestLimitAloneDropsNothing(t *testing.T) {
	for _, r := range durableRows() {
		t.Run(r.name, func(t *testing.T) {
			open := r.open
			var n *harness.Node
			r.open = func(t *testing.T) route {
				route := open(t)
				n = route.nodes[0]
				harness.CLI(t, n, "policy", "set", "cap", "--match", ">", "--max-messages", "5", "--max-size", "5KiB")
				return route
			}
			r.run(t, lightLoad, absent)

			queue := onlyStoredQueue(t, n)
			if got := harness.CLI(t, n, "queue", "explain", queue); !strings.Contains(strings.Join(strings.Fields(got), " "), `policy "cap" does not apply`) {
				t.Errorf("the explanation does not mention the policy:\n%s", got)
			}
			if status, body := patchQueue(t, n, queue, `{"max_messages": 5}`); status != http.StatusBadRequest || !strings.Contains(body, "overflow: reject") {
				t.Errorf("a limit without overflow got %d %s", status, body)
			}
			if status, body := patchQueue(t, n, queue, `{"max_messages": 5, "overflow": "drop-oldest"}`); status != http.StatusOK {
				t.Errorf("a limit with overflow got %d %s", status, body)
			}
		})
	}
}

// onlyStoredQueue returns the name of the queue that has had the messages.
func onlyStoredQueue(t *testing.T, n *harness.Node) string {
	var list struct {
		Queues []struct {
			Name  string
			Stats struct{ Published int }
		}
	}
	_, body, err := harness.Get(t, "http://"+n.Admin+"/api/v1/queues?internal=true")
	must(t, err)
	must(t, json.Unmarshal(body, &list))
	for _, q := range list.Queues {
		if q.Stats.Published > 0 {
			return q.Name
		}
	}
	t.Fatalf("no queue has had messages: %s", body)
	return ""
}

func patchQueue(t *testing.T, n *harness.Node, queue, settings string) (status int, body string) {
	req, err := http.NewRequest(http.MethodPatch, "http://"+n.Admin+"/api/v1/queues/"+url.PathEscape(queue), strings.NewReader(settings))
	must(t, err)
	req.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(req)
	must(t, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	must(t, err)
	return resp.StatusCode, string(b)
}
