package recovery

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/printable"
)

var (
	errRestoreInUse = errors.New("this node holds a restored backup, but a running cluster is using the log: " +
		"stop that cluster and restart this node, or restore again for another cluster.name")
	errReseedInUse = fmt.Errorf("%w: another broker is serving from the database, and a reseed would discard its writes; "+
		"to accept that, stop it first", ErrState)
	errResumeInUse = errors.New("a running cluster is using the old log, and a reseed would discard its writes")
)

// ConfirmReseed decides on an operator's request to start a new log from this node's store.
//
// After ProbeLog, pass new responses. A promotion before the probe then shows in the responses, and a later one makes the
// seal fail. The same applies to WatchLog in [Restore] and [Resume].
func ConfirmReseed(self State, log LogView, all []Peer, confirm string) Step {
	counted := all
	if log.Asked != 0 {
		// The operator starts the brokers that the confirmation has given up if the log needs them for its quorum.
		without := strings.Split(confirm, " without ")[1:]
		counted = slices.DeleteFunc(slices.Clone(all), func(p Peer) bool {
			return p.Role != Primary && slices.Contains(without, p.Node)
		})
	}
	if err := checkReseed(self.Node, confirm, self.Brokers, counted); err != nil {
		return Step{Action: Wait, Reason: err}
	}
	switch {
	case log.Asked == 0 && self.Database:
		return Step{Action: WatchLog} // a broker that this node does not know of may have restored from the database
	case log.Asked == 0:
		return Step{Action: ProbeLog}
	case log.InUse:
		return Step{Action: Wait, Reason: errReseedInUse}
	}
	return reseed(self, log, all, max(self.Generation, self.At.Generation)+1)
}

// Restore decides whether to start a new log from this node's restored backup. Every other broker must be running
// without newer data. The restore was the operator's confirmation.
func Restore(self State, log LogView, all []Peer) Step {
	switch {
	case log.Newest > self.Generation: // the log was started from another broker's data
		return Step{Action: OpenLog}
	case log.Asked == 0:
		return Step{Action: WatchLog}
	case log.InUse:
		// Do not try again: a later pause of that cluster would look as if it had been stopped.
		return Step{Action: Halt, Reason: errRestoreInUse}
	}
	return ConfirmReseed(self, log, all, self.Node)
}

// Resume decides whether to finish a reseed that was interrupted after it updated the store.
//
// The operator's confirmation does not cover later writes, so every broker must respond. If one has become the primary
// on the old log, its data is kept. Once LogView.InUse is set, it must stay set in later calls, because an idle log may
// only mean that its primary is paused.
func Resume(self State, log LogView, all []Peer) Step {
	for _, p := range all {
		if p.At.Generation < self.At.Generation && p.At.Epoch > self.At.Epoch {
			return Step{
				Action: Fetch,
				Reason: fmt.Errorf("node %s kept using log generation %d and has reached epoch %d: %w",
					p.Node, p.At.Generation, p.At.Epoch, cluster.ErrGeneration),
			}
		}
	}
	if self.At.Seq > 0 || log.Newest >= self.At.Generation { // the new log has already been created
		return Step{Action: OpenLog}
	}
	switch err := checkReseed(self.Node, self.Node, self.Brokers, all); {
	case err != nil:
		return Step{Action: Wait, Reason: err}
	case log.InUse:
		return Step{Action: Wait, Reason: errResumeInUse}
	case log.Asked == 0:
		return Step{Action: WatchLog}
	}
	return reseed(self, log, all, self.At.Generation)
}

// reseed returns the step that starts a generation, provided that the node knows which records it discards.
func reseed(self State, log LogView, all []Peer, generation uint32) Step {
	step := Step{Action: Reseed, Store: self.At, Generation: generation}
	switch {
	case log.Newest > self.Generation:
		return Step{
			Action: Wait,
			Reason: fmt.Errorf("%w: another reseed has started log generation %d", ErrState, log.Newest),
		}
	case log.Missing:
		return step
	case log.Err != nil:
		return Step{
			Action: Wait,
			Reason: fmt.Errorf("%w: cannot determine the end of the log; try again when it has a quorum: %w",
				ErrState, log.Err),
		}
	}
	step.LogEnd = log.Last
	step.SealEnd = log.Last + cluster.MinSealRecords
	// A store can be ahead of a log that has lost records. If the seal ended exactly there, its broker would not read it.
	for slices.ContainsFunc(all, func(p Peer) bool { return p.At.Seq == step.SealEnd }) {
		step.SealEnd++
	}
	return step
}

// checkReseed allows a reseed from this node only if all of these hold:
//   - No broker is following the log.
//   - No reachable broker has newer data.
//   - The operator's confirmation names every unreachable broker.
func checkReseed(self, confirm string, brokers []string, all []Peer) error {
	responded := map[string]bool{}
	var positions []cluster.NodePosition
	for _, p := range all {
		responded[p.Node] = p.Opened
		if p.Role == Primary || p.Role == Standby {
			return fmt.Errorf("%w: %s is following log generation %d; "+
				"to reseed from this node and discard newer writes on %[2]s, "+
				"stop %[2]s, run %[4]s on %[5]s, and start %[2]s again", ErrState, p.Node, p.At.Generation,
				printable.Hint("broker", "cluster", "reseed", self, "--without", p.Node, "--yes"), self)
		}
		if p.Role != Witness && p.hasState() {
			positions = append(positions, cluster.NodePosition{Node: p.Node, At: p.At})
		}
	}
	want := self
	command := []string{"broker", "cluster", "reseed", self}
	for _, name := range brokers {
		if !responded[name] {
			want += " without " + name
			command = append(command, "--without", name)
		}
	}
	switch newest, err := cluster.Newest(positions); {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrState, err)
	case newest.Node != self:
		return fmt.Errorf("%w: %s has a newer state than this node (%s); run the reseed there",
			ErrState, newest.Node, self)
	case confirm != want:
		return fmt.Errorf("%w: reseeding discards data that exists only on other brokers, "+
			"so first start any that is unreachable; "+
			"to accept the loss, run %s, or in the API, confirm with %q",
			change.ErrInvalidArgument, printable.Hint(append(command, "--yes")...), want)
	}
	return nil
}
