package recovery

import (
	"fmt"
	"slices"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
)

// Phase names the decision that a broker needs before it can follow the log.
type Phase uint8

// Phases.
const (
	Ready       Phase = iota // none
	Empty                    // see Bootstrap
	Restored                 // see Restore
	Interrupted              // see Resume
)

// Start returns the phase of a broker whose store is open. If the broker needs a snapshot instead, the error wraps
// cluster.ErrGeneration.
func Start(self State) (Phase, error) {
	switch {
	case self.At.Generation > self.Generation:
		return Interrupted, nil
	case self.At.Generation > 0:
		return Ready, nil
	case restored(self.At):
		return Restored, nil
	case self.Generation > 1:
		// The log was reseeded from some node's store. That data is not in the log.
		return Empty, fmt.Errorf("the store is empty, but the log is at generation %d: %w",
			self.Generation, cluster.ErrGeneration)
	}
	return Empty, nil
}

// restored reports whether a store is a restored backup from which no log has been started.
func restored(at change.LogPosition) bool { return at.Generation == 0 && at != change.LogPosition{} }

// Bootstrap decides whether a broker with an empty store may follow the log.
//
// If the log is empty too, either the cluster is new or the log was lost. To rule out a loss, every broker must confirm
// that its store is empty, and every node in cluster.join must be running.
//
// After ReadLog and ProbeLog, pass the same responses again. If they were newer than the view of the log, the first
// record could be written and applied in between, which would look like a lost log.
func Bootstrap(self State, log LogView, all []Peer) Step {
	// Look for a restored backup first, because a log outside the nodes may still hold the history that it replaces.
	if i := slices.IndexFunc(all, func(p Peer) bool { return p.hasState() && p.At.Generation == 0 }); i >= 0 {
		return Step{Action: AwaitRestore, Nodes: []string{all[i].Node}}
	}
	switch {
	case log.Asked == 0:
		return Step{Action: ReadLog}
	case log.Err != nil:
		// The peers may still decide the step. Otherwise, the broker waits for the log below.
	case log.Last > 0:
		return Step{Action: Follow}
	case log.Asked == ReadLog && !self.Database && slices.ContainsFunc(all, Peer.hasState):
		// Log.Info may be stale, so ask for the log's current end.
		return Step{Action: ProbeLog}
	}

	absent := slices.Clone(self.Brokers)
	if self.Database && len(absent) < min(self.Seeds, 2) {
		absent = append(absent, "a second broker")
	}
	for _, p := range all {
		switch {
		case p.At.Generation > self.Generation:
			return Step{
				Action: Fetch,
				Reason: fmt.Errorf("node %s is at log generation %d: %w",
					p.Node, p.At.Generation, cluster.ErrGeneration),
			}
		case p.hasState() && log.Err == nil:
			return Step{
				Action: Halt,
				Reason: fmt.Errorf("the log is empty, but node %s has applied generation %d up to record %d: %w",
					p.Node, p.At.Generation, p.At.Seq, cluster.ErrDiverged),
			}
		case self.Database && p.Node < self.Node:
			// With a database, only the broker whose name sorts first may write the first log record. Without this rule,
			// brokers that were mistakenly given different databases would each start a log and become a primary.
		case p.Opened:
			absent = slices.DeleteFunc(absent, func(name string) bool { return name == p.Node })
		}
	}
	absent = append(absent, self.MissingSeeds...)
	if log.Err != nil {
		absent = append(absent, "the log")
	}
	if len(absent) == 0 {
		return Step{Action: Follow}
	}
	return Step{Action: Wait, Nodes: absent, Reason: log.Err}
}

// CheckCommits returns an error that wraps cluster.ErrDiverged if a broker has applied records that the database lacks.
// The log's generation and last record must have been read after the responses.
func CheckCommits(self Peer, generation uint32, last uint64, all []Peer) error {
	if slices.ContainsFunc(all, func(p Peer) bool { return p.Role == Primary }) {
		all = nil // a primary is already serving, so only this node's store matters
	}
	for _, p := range append(slices.Clone(all), self) {
		laterGeneration := p.At.Generation > generation && p.At.Seq > 0
		beyondEnd := p.At.Generation == generation && p.At.Epoch >= self.At.Epoch && p.At.Seq > last
		if laterGeneration || beyondEnd {
			return fmt.Errorf("the database has lost commits: "+
				"its log ends at record %d of generation %d, but node %s has applied record %d of generation %d: %w",
				last, generation, p.Node, p.At.Seq, p.At.Generation, cluster.ErrDiverged)
		}
	}
	return nil
}
