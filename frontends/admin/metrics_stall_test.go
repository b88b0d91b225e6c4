package admin_test

import (
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/frontends/admin"
)

// stallingCommitter commits nothing while it is locked.
type stallingCommitter struct {
	change.Committer
	sync.Mutex
}

func (s *stallingCommitter) Submit(c *change.Change, done func(change.Pos, error)) {
	s.Lock()
	defer s.Unlock()
	s.Committer.Submit(c, done)
}

func TestScrapeIsCompleteWhileCommitsStall(t *testing.T) {
	var commits stallingCommitter
	n := serve(t, openEngineWith(t, core.Options{}, func(o *core.Options) { commits.Committer, o.Committer = o.Committer, &commits }),
		func(o *admin.Options) { o.MetricQueues = 10 })
	n.create("q", "")
	commits.Lock()
	defer commits.Unlock()
	if err := n.engine.Client(core.Principal{}).PublishAsync("q", []core.Message{{}}, func([]core.Published, error) {}); err != nil {
		t.Fatal(err)
	}
	response, err := http.Get(n.base + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	const want = `broker_queue_is_dead_letter{queue="q"} 0`
	if body, _ := io.ReadAll(response.Body); !strings.Contains(string(body), want) {
		t.Errorf("the scrape lacks %s", want)
	}
}

// stallingStore blocks the reads of messages while it is locked.
type stallingStore struct {
	core.Store
	disk sync.RWMutex
}

func (s *stallingStore) Messages(q core.QID, p core.Place, from, to core.Seq, visit func(core.Seq, []byte) bool) error {
	s.disk.RLock()
	defer s.disk.RUnlock()
	return s.Store.Messages(q, p, from, to, visit)
}

func TestMonitoringRespondsWhileReadsStall(t *testing.T) {
	var store stallingStore
	engine := openEngineWith(t, core.Options{}, func(o *core.Options) { store.Store, o.Store = o.Store, &store })
	level := prometheus.NewGauge(prometheus.GaugeOpts{Name: "level"})
	n := serve(t, engine, func(o *admin.Options) {
		o.MetricQueues = 10
		o.Collectors = []prometheus.Collector{level}
	})
	n.create("q", "")
	publish := func() {
		t.Helper()
		if _, err := engine.Client(core.Principal{}).Publish(t.Context(), "q", []core.Message{{}}, nil); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(path string, lines ...string) {
		t.Helper()
		response, err := http.Get(n.base + path)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		for _, line := range lines {
			if !strings.Contains(string(body), line+"\n") {
				t.Fatalf("%s (%s) lacks %q", path, response.Status, line)
			}
		}
	}
	publish()
	expect("/metrics", "broker_messages_stored 1", "level 0")

	publish()
	level.Set(1)
	store.disk.Lock()
	release := sync.OnceFunc(store.disk.Unlock)
	defer release()
	expect("/metrics", "broker_messages_stored 1", "level 1")
	for _, path := range []string{"/livez", "/readyz", "/primaryz"} {
		expect(path, "ok")
	}

	release()
	expect("/metrics", "broker_messages_stored 2")
}
