package node

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// The thresholds equal those in deploy/monitoring/alerts.yaml.
const (
	fullPercent       = 90
	certificateNotice = 14 * 24 * time.Hour
)

// warnings describes what an operator should do something about on this node. It uses neither the disk nor the network,
// because other nodes poll it. A text stays the same while its condition lasts, so that it is logged once.
func (n *Node) warnings() []string {
	var all []string
	if reserve := n.store.options.Reserve; reserve != nil && reserve.UsedPercent() >= fullPercent {
		all = append(all, fmt.Sprintf("the disk is more than %d%% full", fullPercent))
	}
	if db := n.store.db.Load(); db != nil && n.config.Storage.MaxSize > 0 {
		if used, _ := db.Space(); used > n.config.Storage.MaxSize/100*fullPercent {
			all = append(all, fmt.Sprintf("the store uses more than %d%% of storage.max_size", fullPercent))
		}
	}
	if n.memory.alarm.Load() {
		all = append(all, "memory use is close to node.memory_limit")
	}
	if certs := n.files.certs; certs != nil {
		all = append(all, certs.warnings(n.now())...)
		listeners := slices.Concat(n.plugins.Listeners(), adminListeners(n.config.Admin))
		all = append(all, missingRevocationLists(n.config, listeners)...)
	}
	if n.config.Cluster.DatabaseURL != "" && n.files.secret == nil && n.definitions.Count(definitions.KindAccessKey) > 0 {
		all = append(all, "without a cluster secret, the access keys in the database are lost with the brokers' disks")
	}
	all = slices.Concat(all, n.offlineBacklogWarnings(), n.access.emptyChecks(), n.unapplied(), n.policies.warnings())
	for p, warner := range pluginhost.Implementing[plugins.Warner](n.plugins.Enabled()) {
		if p.Credentials() == definitions.KindUser {
			continue // unapplied includes its warnings
		}
		_ = p.Do("Warnings", func() { all = append(all, warner.Warnings()...) }) // a panic is already logged
	}
	return all
}

// clockWarnings reports a wrong broker time on a standalone node. A cluster reports it as a problem, and the clock logs it.
func (n *Node) clockWarnings() []string {
	offset := n.timeOffset().Abs()
	if n.config.Clustered() || offset.Milliseconds() <= clock.Tolerance {
		return nil
	}
	const text = "the broker time differs from the wall clock by %v; " +
		"if the wall clock is correct, run 'broker clock reset'"
	return []string{fmt.Sprintf(text, offset.Round(time.Second))}
}

// watchWarnings logs new warnings at each interval, and problems with the definitions at once, until ctx is canceled.
func (n *Node) watchWarnings(ctx context.Context, interval time.Duration) {
	changed := make(chan struct{}, 1)
	n.definitions.Subscribe(func([]definitions.Entry) { wait.Signal(changed) })
	var logged []string
	for {
		select {
		case <-changed:
			if len(logged) == 0 && len(n.definitions.Problems()) == 0 {
				continue
			}
		case <-time.After(wait.UntilTick(interval)):
		case <-ctx.Done():
			return
		}
		logged = n.logWarnings(logged)
	}
}

// logWarnings logs the warnings that are not among the previous ones, and returns all current warnings.
func (n *Node) logWarnings(previous []string) []string {
	current := n.warnings()
	for _, warning := range current {
		if slices.Contains(previous, warning) {
			continue
		}
		log := n.log
		if n.config.Clustered() {
			log = log.With("node", n.config.Node.Name)
		}
		log.Warn("node needs attention", "warning", warning)
	}
	return current
}
