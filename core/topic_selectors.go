package core

import (
	"slices"

	"github.com/leasemq/broker/core/selector"
)

// On a topic with many selectors, most bindings get no copy of a message. Preparing a binding for a copy costs much more than
// its selector, so a publish leaves those bindings out as early as it can, in two passes: screen and preselect.
const (
	minSelectorsToSkip = 4  // with fewer, the passes cost more than they save
	maxMessagesToSkip  = 16 // more messages share the cost of a binding, and are likely to need most bindings
	screensPerWork     = 16 // calls of selector.Screen.Rejects that count as 1 in queueOpsList.chargeWork
)

// skipsBindings reports whether the publish should leave out those of the bindings that select no message.
func (f *fanout) skipsBindings(bindings []*binding) bool {
	if f.outcomes != nil { // taps and traces show every binding
		return false
	}
	if f.publish.deferred != nil { // the worker's list must stay intact for another attempt
		return false
	}
	if len(f.msgs) > maxMessagesToSkip {
		return false
	}
	selectors := 0
	for i := 0; i < len(bindings) && selectors < minSelectorsToSkip; i++ {
		if bindings[i].sel != nil {
			selectors++
		}
	}
	return selectors == minSelectorsToSkip
}

// screen removes bindings whose selectors obviously reject every message. That takes so little work that it can come before
// the selectors are charged. It keeps the bindings that the ACL may deny, so that denials are counted regardless of
// selectors.
func (f *fanout) screen(l *queueOpsList, bindings []*binding) ([]*binding, error) {
	needsMoreThanRead := f.publish.ownerOnly || f.publish.About != (Target{}) // see binding.authorized
	if needsMoreThanRead || !f.skipsBindings(bindings) {
		return bindings, nil
	}
	if err := l.chargeWork(int64(len(bindings) * len(f.msgs) / screensPerWork)); err != nil {
		return nil, err
	}
	screens := make([]selector.Screen, len(f.msgs))
	for i := range screens {
		screens[i] = f.env(i).Screen()
	}
	return withoutUnselected(bindings, func(b *binding) bool {
		if b.users != nil && !b.currentAccess(f.engine).all {
			return true
		}
		for i := range screens {
			if !screens[i].Rejects(b.sel) {
				return true
			}
		}
		return false
	}), nil
}

// preselect removes bindings whose selectors reject every message within their usual cost, which must have been charged. It
// also sets f.allSelected.
func (f *fanout) preselect(bindings []*binding) []*binding {
	f.allSelected = false
	if !f.skipsBindings(bindings) {
		return bindings
	}
	rejected := 0
	unfinished := false
	remaining := withoutUnselected(bindings, func(b *binding) bool {
		if unfinished { // a lookup in this message is costly, and only runFilter limits such work
			return true
		}
		for i := range f.msgs {
			env := f.env(i)
			env.Steps = b.sel.Cost()
			if env.Match(b.sel) {
				return true
			}
			if env.Steps < 0 {
				unfinished = true
				return true
			}
		}
		rejected++
		return false
	})
	removedAllRejected := len(remaining) == len(bindings)-rejected
	f.allSelected = len(f.msgs) == 1 && removedAllRejected && !unfinished
	return remaining
}

// withoutUnselected removes the bindings of the queues that get no copy, and keeps the order. It calls maySelect for each
// binding with a selector. A queue that may get a copy keeps all its bindings, because each has a say in fanout.skipsIfFull.
func withoutUnselected(bindings []*binding, maySelect func(*binding) bool) []*binding {
	wanted := make([]QID, 0, 16)
	for _, b := range bindings {
		if b.sel == nil || maySelect(b) {
			wanted = append(wanted, b.id)
		}
	}
	if len(wanted) == len(bindings) {
		return bindings
	}
	slices.Sort(wanted)
	return slices.DeleteFunc(bindings, func(b *binding) bool {
		_, found := slices.BinarySearch(wanted, b.id)
		return !found
	})
}
