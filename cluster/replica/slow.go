package replica

import (
	"fmt"
	"time"

	"github.com/leasemq/broker/cluster/internal/pace"
	"github.com/leasemq/broker/internal/status"
)

// Elements of status.Node.Slow.
const (
	slowDisk    = "disk"
	slowNetwork = "network"
	slowLag     = "lag"
)

// assessSpeed adds the nodes' measurements to st, and a problem for each slow part. The log argument names the database.
func assessSpeed(st *status.Cluster, verdicts map[string]pace.Verdict, log string) {
	for i := range st.Nodes {
		n := &st.Nodes[i]
		v := verdicts[n.Node]
		n.RoundTrip = milliseconds(v.RoundTrip)
		n.Fsync = milliseconds(v.Fsync)
		n.Loss = v.Loss
		if v.SlowDisk {
			n.Slow = append(n.Slow, slowDisk)
			st.Problems = append(st.Problems, fmt.Sprintf("the disk of %s is slow: fsync takes %.0f ms",
				n.Node, n.Fsync))
		}
		if v.SlowNetwork {
			n.Slow = append(n.Slow, slowNetwork)
			st.Problems = append(st.Problems, networkProblem(n.Node, v, log))
		}
		if n.Node == st.Primary {
			st.Log.Commit = milliseconds(v.Commit)
			if v.SlowCommit {
				st.Problems = append(st.Problems, fmt.Sprintf("the database is slow: "+
					"a commit from %s to %s takes %.0f ms", n.Node, log, st.Log.Commit))
			}
		}
	}
}

func networkProblem(node string, v pace.Verdict, log string) string {
	if log != "" {
		log = " to " + log
	}
	text := fmt.Sprintf("the network of %s is slow: a round trip%s takes %.0f ms", node, log, milliseconds(v.RoundTrip))
	if v.Loss > 0 {
		text += fmt.Sprintf(", with %.0f%% packet loss", 100*v.Loss)
	}
	if v.Busy && v.Traffic >= 1e6/8 {
		text += fmt.Sprintf(", and its traffic of %.0f Mbit/s may exhaust its bandwidth", float64(v.Traffic)*8/1e6)
	}
	return text
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
