package admin_test

import (
	"bufio"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"runtime"
	"strings"
	"testing"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func repeated(element string, n int) string { return strings.Repeat(element+",", n-1) + element }

func withClientBudget(bytes int64) func(*admin.Options) {
	return func(o *admin.Options) { o.Memory = budget.NewPool(bytes, slog.New(slog.DiscardHandler)) }
}

func TestLongListsAreRefusedBeforeTheyAreDecoded(t *testing.T) {
	million := repeated("{}", 1_000_000)
	some := repeated("{}", 300_000)
	for _, capacity := range []int64{50 << 20, 50 << 30} {
		n := start(t, withClientBudget(capacity))
		n.create("q", "")
		for _, c := range []struct{ path, body string }{
			{queuePath("q", "messages"), `{"messages":[` + million + `]}`},
			{queuePath("q", "messages"), `{"messages":[{"attributes":[` + million + `]}]}`},
			{adminapi.PublishMessages.Path, `{"topic":"t","messages":[` + million + `]}`},
			{adminapi.Spec(adminapi.SettleMessages).At("q").URL(), `{"settlements":[` + some + `]}`},
			{"/api/jolokia/", `{"type":"read","attribute":[` + repeated(`""`, 300_000) + `]}`},
			{"/api/jolokia/", `{"type":"read","attribute":[` + some + `]}`},
		} {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			status, body := n.call("POST", c.path, c.body)
			runtime.ReadMemStats(&after)
			refused := status == http.StatusBadRequest || status == http.StatusRequestEntityTooLarge
			if used := after.TotalAlloc - before.TotalAlloc; !refused || used > 32<<20 {
				t.Errorf("%s %.30s: got %d %.200s after allocating %d bytes", c.path, c.body, status, body, used)
			}
		}
		full := `{"messages":[` + repeated(`{"body":"x"}`, 100) + `]}`
		n.want(http.StatusOK, "POST", queuePath("q", "messages"), full, nil)
	}
}

func TestBodyThatCanNeverFitGetsAResponse(t *testing.T) {
	n := start(t, withClientBudget(16<<20))
	n.create("q", "")
	// Its three copies exceed the capacity only slightly, which the pool tolerates for half a second.
	body := `{"messages":[{"body":"` + strings.Repeat("x", 6<<20) + `"}]}`
	for header, text := range map[string]string{
		fmt.Sprint("Content-Length: ", len(body)): body,
		"Transfer-Encoding: chunked":              fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", len(body), body),
	} {
		conn, err := net.Dial("tcp", strings.TrimPrefix(n.base, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		// Many clients read the response only after they have sent everything.
		_, err = fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n%s\r\n\r\n%s",
			queuePath("q", "messages"), header, text)
		if err != nil {
			t.Fatalf("%s: %v", header, err)
		}
		res, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatalf("%s: %v", header, err)
		}
		res.Body.Close()
		if res.StatusCode != http.StatusRequestEntityTooLarge {
			t.Errorf("%s: got %s, want 413", header, res.Status)
		}
	}
}
