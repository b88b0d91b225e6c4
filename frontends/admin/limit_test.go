package admin_test

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"testing"
)

// Anonymous clients that never finish a request must not use up the listener's connection limit.
func TestUnfinishedLoginsAreEvicted(t *testing.T) {
	n := start(t, secured)
	for i := range 260 { // more than the listener's limit
		c, err := net.Dial("tcp", strings.TrimPrefix(n.base, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		fmt.Fprint(c, "POST /api/v1/login HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"+
			"Content-Length: 10\r\nExpect: 100-continue\r\n\r\n")
		if line, err := bufio.NewReader(c).ReadString('\n'); !strings.Contains(line, "100 Continue") {
			t.Fatalf("connection %d read %q, error %v; want 100 Continue", i, line, err)
		}
	}
	n.expect(200, "GET /api/v1/queues", bearer("monitor"))
}
