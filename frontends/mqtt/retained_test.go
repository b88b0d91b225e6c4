package mqtt

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestRetainedReplaysOfManyFiltersShareCommits(t *testing.T) {
	const filters = 40
	for _, qos := range []string{"qos=0", "qos=1 id=1"} {
		synctest.Test(t, func(t *testing.T) {
			w := &testNode{t: t, plugin: newTestPlugin(), fs: vfs.NewCrashableMem(), peers: map[string]*scriptPeer{}}
			w.start()
			defer w.stop()
			run := func(line string) {
				if err := w.line(line); err != nil {
					t.Fatalf("%s: %v", line, err)
				}
				synctest.Wait()
			}
			run("p> CONNECT id=p clean")
			subscribe := "a> SUBSCRIBE 1"
			for i := range filters {
				run(fmt.Sprintf("p> PUBLISH r/%d %s retain p=x", i, qos))
				subscribe += fmt.Sprintf(" r/%d:qos=1", i)
			}
			run("a> CONNECT v=5 id=a expiry=60 rm=1000")
			run("hold -1")
			run(subscribe)
			for range filters / 4 {
				w.gate.step()
				synctest.Wait()
			}
			got := strings.Join(w.peers["a"].rest(), "\n")
			if n := strings.Count(got, "PUBLISH"); n != filters {
				t.Errorf("%s: %d of %d retained messages arrived after %d commits", qos, n, filters, filters/4)
			}
		})
	}
}
