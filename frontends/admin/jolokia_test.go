package admin_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/internal/jolokia"
)

const (
	brokerMBean = "org.apache.activemq:type=Broker,brokerName=b"
	queueMBean  = brokerMBean + ",destinationType=Queue,destinationName="
)

type jolokiaResponse struct {
	Status int
	Value  json.RawMessage
}

func (n *node) readMBean(path string) (res jolokiaResponse) {
	n.t.Helper()
	_, body := n.expect(200, "GET /api/jolokia/read/"+path)
	if err := json.Unmarshal([]byte(body), &res); err != nil {
		n.t.Fatalf("%s: %v", path, err)
	}
	return res
}

func (n *node) wantMBean(path string, status int, value string) {
	n.t.Helper()
	if res := n.readMBean(path); res.Status != status || string(res.Value) != value {
		n.t.Errorf("%s = %d %s, want %d %s", path, res.Status, res.Value, status, value)
	}
}

func TestJolokiaAccess(t *testing.T) {
	n := start(t, secured)
	get, post := "GET /api/jolokia/read/"+brokerMBean, `POST /api/jolokia {"type":"version"}`
	monitor, origin := basic("monitor:secret-monitor"), "Origin: http://example.com"
	for _, request := range []string{get, post} {
		n.expect(401, request)
		n.expect(401, request, "Leasemq-One-Shard: 1")
		n.expect(403, request, bearer("none"))
		header, _ := n.expect(200, request, monitor, origin, "Content-Type: application/x-www-form-urlencoded")
		if header.Get("Access-Control-Allow-Origin") != "" || header.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("another site could read a response with the headers %v", header)
		}
	}
	n.expect(403, post, monitor, origin, "Sec-Fetch-Site: cross-site")
	n.expect(400, get+"?callback=f", monitor)
	n.expect(403, `POST /api/v1/queues {"name":"q"}`, bearer("admin"), origin)
	n.expect(400, `POST /api/jolokia {"type":"version","target":{"url":"x"}}`, monitor)
	n.expect(400, "POST /api/jolokia ["+strings.Repeat(`{"type":"version"},`, 10_000)+`{"type":"version"}]`, monitor)
	cookie, csrf := n.logIn(`{"user":"ann","password":"member-of-ops"}`)
	n.expect(403, post, cookie, origin)
	n.expect(200, post, cookie, csrf)
	if _, body := n.expect(200, "GET /api/jolokia/exec/"+queueMBean+"q/purge", bearer("admin")); !strings.Contains(body, `"status":403`) {
		t.Errorf("exec returned %s", body)
	}
}

func TestJolokiaRespondsToTelegraf(t *testing.T) {
	n := start(t)
	n.create("q", "")
	const queues = "org.apache.activemq:brokerName=%s,destinationName=%s,destinationType=Queue,type=Broker"
	_, body := n.expect(200, `POST /api/jolokia/read [{"type":"read","mbean":"java.lang:type=Runtime","attribute":"Uptime"},`+
		`{"type":"read","mbean":"`+fmt.Sprintf(queues, "*", "*")+`","attribute":["QueueSize","ProducerCount"]}]`)
	var res []jolokiaResponse
	if err := json.Unmarshal([]byte(body), &res); err != nil || len(res) != 2 || res[0].Status != 404 ||
		string(res[1].Value) != `{"`+fmt.Sprintf(queues, "leasemq", "q")+`":{"QueueSize":0}}` {
		t.Errorf("got %s, %v", body, err)
	}
}

func TestJolokiaInventsNoValues(t *testing.T) {
	n := start(t)
	n.create("q", "")
	n.bind("a/b", "q")
	n.wantMBean(queueMBean+"q/ProducerCount", 404, "")
	n.wantMBean(queueMBean+"q/QueueSize,ProducerCount", 200, `{"QueueSize":0,"ProducerCount":null}`)
	n.wantMBean(queueMBean+"missing/QueueSize", 404, "")
	n.wantMBean(queueMBean+"/QueueSize", 404, "")
	n.wantMBean(brokerMBean+",destinationType=Topic,destinationName=a.b", 200, `{"Name":"a.b","QueueSize":0,"ConsumerCount":0}`)
}

func TestJolokiaOnAStandby(t *testing.T) {
	primary := start(t, func(o *admin.Options) {
		o.Resources = func() adminapi.Resources {
			return adminapi.Resources{
				Disk:   &adminapi.DiskUsage{StoreBytes: 30, FreeBytes: 170, LimitBytes: 1000},
				Memory: adminapi.MemoryUsage{ResidentBytes: 9, LimitBytes: 10, Alarm: true},
			}
		}
	})
	primary.create("q", "")
	primary.expect(200, `POST /api/v1/queues/q/messages {"messages":[{"body":"x"}]}`)
	primary.wantMBean(brokerMBean+"/Slave", 200, "false")
	primary.wantMBean(brokerMBean+",service=Health/CurrentStatus", 200, `"Getting Worried {memory is low}"`)
	standby := serve(t, nil, follows(primary.base))
	standby.wantMBean(queueMBean+"q/QueueSize", 200, "1")
	standby.wantMBean(brokerMBean+"/Slave,MemoryPercentUsage,StorePercentUsage", 200, `{"Slave":true,"MemoryPercentUsage":90,"StorePercentUsage":15}`)
	alone := serve(t, nil, leaderless)
	alone.wantMBean(brokerMBean+"/Slave", 200, "true")
	alone.expect(503, "GET /api/jolokia/read/"+queueMBean+"q/QueueSize")
}

func TestJolokiaCountsCoverAllShardsOrFail(t *testing.T) {
	c := startShards(t, 2)
	n := c.nodes[0]
	n.create("home", "")
	n.create("spread", `"shards":"all"`)
	c.fill(t, 0, "home", 1)
	c.fill(t, 0, "spread", 2)
	c.fill(t, 1, "spread", 4)
	n.wantMBean(queueMBean+"spread/QueueSize", 200, "6")
	n.wantMBean(brokerMBean+"/TotalMessageCount", 200, "7")
	c.Network.Cut(0, 1)
	c.AwaitLink(0, 1, false)
	n.wantMBean(queueMBean+"home/QueueSize", 200, "1")
	for _, path := range []string{queueMBean + "spread/QueueSize", queueMBean + "*/QueueSize", brokerMBean + "/TotalMessageCount"} {
		n.wantMBean(path, 503, "")
	}
}

func TestJolokiaStreamsSeveralPagesOfQueues(t *testing.T) {
	const queues = 2 * jolokia.PageSize
	n := start(t)
	for i := range queues {
		n.create(fmt.Sprintf("%070d", i), "")
	}
	var all map[string]any
	if err := json.Unmarshal(n.readMBean(queueMBean+"*").Value, &all); err != nil || len(all) != queues {
		t.Errorf("read %d queues, %v; want %d", len(all), err, queues)
	}
	n.wantMBean(brokerMBean+"/TotalQueuesCount", 200, fmt.Sprint(queues))
}
