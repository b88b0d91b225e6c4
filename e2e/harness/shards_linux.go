package harness

import (
	"slices"
	"testing"
)

// StartShardsOnLAN is like [StartShards], but runs each node in a network namespace of l, so that [Cluster.Isolate]
// works. The network needs three namespaces for each shard, including later ones, and one for each added broker.
func StartShardsOnLAN(t *testing.T, l *LAN, shards int, args ...string) *Cluster {
	t.Helper()
	return (&Cluster{t: t, network: l}).start(shards, append([]string{"--dev"}, args...))
}

// StartShardsWithFaults is like [StartShardsOnLAN], but also gives each member a Disk.
func StartShardsWithFaults(t testing.TB, l *LAN, shards int, args ...string) *Cluster {
	t.Helper()
	return (&Cluster{t: t, network: l, slowDisks: true}).start(shards, append([]string{"--dev"}, args...))
}

func (l *LAN) host(i int) (address string, prefix []string) {
	if i >= len(l.Names) {
		l.t.Fatalf("the network has only %d namespaces", len(l.Names))
	}
	return l.Address(i), []string{"ip", "netns", "exec", l.Names[i]}
}

func (l *LAN) isolate(nodes []int) (heal func()) {
	var others []int
	for i := range l.Names {
		if !slices.Contains(nodes, i) {
			others = append(others, i)
		}
	}
	healOutbound := l.block(nodes, others)
	healInbound := l.block(others, nodes)
	return func() {
		healOutbound()
		healInbound()
	}
}

func (l *LAN) block(from, to []int) (heal func()) {
	var cuts []func()
	for _, sender := range from {
		for _, receiver := range to {
			cuts = append(cuts, l.Cut(sender, l.Address(receiver)))
		}
	}
	return func() {
		for _, undo := range cuts {
			undo()
		}
	}
}
