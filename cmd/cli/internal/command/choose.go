package command

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

// Time limits for choosing one of several addresses. A single address is used without any check.
const (
	headStart    = time.Second      // before the next address is tried too; a slower node can still be chosen
	chooseWait   = 10 * time.Second // for the whole choice; enough for a failover with the default lease
	primaryWait  = 2 * time.Second  // for one request that a standby may have relayed to a frozen primary
	primaryRetry = 200 * time.Millisecond
)

// Needs says what a command requires of the node that it uses.
type Needs struct {
	// Primary prefers a node that is the primary or reaches it, and waits for a failover. If no such node appears, the
	// first that has responded is used.
	Primary bool
	// Store excludes nodes that cannot take backups, such as witnesses.
	Store bool
}

// A candidate is what is known about one address.
type candidate struct {
	index  int
	base   string
	name   string // of the node, if it is a cluster member
	usable bool   // the node can be used if there is no better one
	err    error  // why the node is not chosen at once
	final  bool   // the probe has ended
}

// A probe examines c.base, and reports each result until ctx ends. Its last report is final.
type probe func(ctx context.Context, c candidate, report func(candidate))

// choose probes the addresses in order, and returns the first to succeed, with the failures of those before it.
// A refused login ends the search, because trying other nodes would hide the mistake.
func choose(parent context.Context, bases []string, examine probe) (_ candidate, skipped []error, _ error) {
	limit := chooseWait
	if deadline, ok := parent.Deadline(); ok {
		limit = min(limit, time.Until(deadline)*3/4) // leave time for the command itself
	}
	var probes sync.WaitGroup
	defer crash.Wait(&probes)
	ctx, cancel := context.WithTimeout(parent, limit)
	defer cancel()

	reports := make(chan candidate)
	report := func(c candidate) {
		select {
		case reports <- c:
		case <-ctx.Done():
		}
	}
	var known []candidate // of the addresses whose probes have started
	var next <-chan time.Time
	startNext := func() {
		if len(known) == len(bases) {
			return
		}
		c := candidate{index: len(known), base: bases[len(known)]}
		c.err = Failf(ExitCannotConnect, "no response from %s", redact(c.base))
		known = append(known, c)
		next = time.After(min(headStart, limit/time.Duration(len(bases))))
		probes.Go(func() { examine(ctx, c, report) })
	}

	pending := func(c candidate) bool { return !c.final }
	for startNext(); ctx.Err() == nil && slices.ContainsFunc(known, pending); {
		select {
		case <-ctx.Done():
		case <-next:
			startNext()
		case c := <-reports:
			if ctx.Err() != nil {
				break // the result is only that of the cancellation
			}
			known[c.index] = c
			if c.err == nil {
				return c, failures(known[:c.index]), nil
			}
			if _, refused := errors.AsType[refusedLogin](c.err); refused {
				return c, nil, c.err
			}
			if c.index == len(known)-1 && !c.usable {
				startNext()
			}
		}
	}
	if err := parent.Err(); err != nil {
		return candidate{}, nil, err
	}
	if i := slices.IndexFunc(known, func(c candidate) bool { return c.usable }); i >= 0 {
		return known[i], failures(known[:i]), nil
	}
	return candidate{}, nil, noNodeError(failures(known))
}

// refusedLogin marks a node's rejection of the password or token.
type refusedLogin struct{ error }

func (r refusedLogin) Unwrap() error { return r.error }

func failures(candidates []candidate) (errs []error) {
	for _, c := range candidates {
		errs = append(errs, c.err)
	}
	return errs
}

// noNodeError lists why each address failed. It has the exit code of the most specific cause.
func noNodeError(causes []error) error {
	err := fmt.Errorf("no address in --admin can be used:\n%w", errors.Join(causes...))
	for _, code := range []int{ExitUnauthorized, ExitNotPrimary, ExitConflict, ExitError} {
		if slices.ContainsFunc(causes, func(cause error) bool { return HasExitCode(cause, code) }) {
			return Fail(code, err)
		}
	}
	return Fail(ExitCannotConnect, err)
}

// probeFor returns a probe for a node with the given needs. It sends only requests that change nothing.
func (c *Client) probeFor(needs Needs) probe {
	return func(ctx context.Context, node candidate, report func(candidate)) {
		responded := false
		for {
			var info adminapi.Node
			err := c.doAt(ctx, node.base, adminapi.Spec(adminapi.GetNode), nil, &info)
			if err == nil && needs.Store && !info.Backups {
				err = Failf(ExitConflict, "this node stores no messages on disk: it is a witness, or runs with --memory")
			}
			node.name = info.Name
			node.usable = err == nil
			if node.usable && needs.Primary && info.Name != "" {
				node.err = Failf(ExitNotPrimary, "%s: this node reaches no primary", redact(node.base))
				report(node)
				if c.reachesPrimary(ctx, node.base) {
					node.err = nil
				}
			} else {
				node.err = probeError(node.base, err)
			}
			// A node that is starting, or is a standby, may be the next primary. It can refuse connections in between.
			responded = responded || node.usable || HasExitCode(err, ExitNotPrimary)
			mayRecover := node.usable || HasExitCode(err, ExitNotPrimary) || HasExitCode(err, ExitCannotConnect)
			node.final = node.err == nil || !needs.Primary || !responded || !mayRecover
			report(node)
			if node.final || !wait.For(ctx.Done(), primaryRetry) {
				return
			}
		}
	}
}

// reachesPrimary reports whether a node gets a response to a cheap request that only a primary can serve.
func (c *Client) reachesPrimary(ctx context.Context, base string) bool {
	ctx, cancel := context.WithTimeout(ctx, primaryWait)
	defer cancel()
	return c.doAt(ctx, base, adminapi.Spec(adminapi.GetClock), nil, nil) == nil
}

// probeError makes sure that a probe's error names the address, and marks a refused login.
func probeError(base string, err error) error {
	if _, named := errors.AsType[connectionError](err); named || err == nil || HasExitCode(err, ExitCannotConnect) {
		return err
	}
	err = fmt.Errorf("%s: %w", redact(base), err)
	if HasExitCode(err, ExitUnauthorized) {
		return refusedLogin{err}
	}
	return err
}

// node returns the base URL to which requests go. The first call chooses it, and later calls return the same one.
func (c *Client) node(ctx context.Context, needs Needs) (string, error) {
	if err := c.prepare(); err != nil {
		return "", err
	}
	return c.nodeFrom(ctx, c.probeFor(needs))
}

// nodeFrom is like node for any probe.
func (c *Client) nodeFrom(ctx context.Context, examine probe) (string, error) {
	bases, err := parseAddresses(c.Address)
	if err != nil {
		return "", err
	}
	if len(bases) == 1 {
		return bases[0], nil
	}
	c.choosing.Lock()
	defer c.choosing.Unlock()
	if node := c.chosen.Load(); node != nil && !c.lost {
		return node.base, nil
	}
	node, skipped, err := choose(ctx, bases, examine)
	if err != nil {
		return "", err
	}
	for _, cause := range skipped {
		Warn(c.stderr(), "skipped an address: "+cause.Error())
	}
	c.chosen.Store(&node)
	c.lost = false
	return node.base, nil
}

// Choose picks the node for all further requests, if --admin is a list. Without this call, the first request picks
// one that reaches the primary.
func (c *Client) Choose(ctx context.Context, needs Needs) error {
	_, err := c.node(ctx, needs)
	return err
}

// ChooseAndName is like Choose for a command that is about one node. It says on standard error which node that is.
func (c *Client) ChooseAndName(ctx context.Context, needs Needs) error {
	err := c.Choose(ctx, needs)
	c.nameNode()
	return err
}

func (c *Client) nameNode() {
	switch node := c.chosen.Load(); {
	case node == nil:
	case node.name == "":
		PrintEscaped(c.stderr(), "using the node at %s\n", redact(node.base))
	default:
		PrintEscaped(c.stderr(), "using node %s at %s\n", node.name, redact(node.base))
	}
}

// FailOver reports whether --admin is a list and err means that the chosen node is gone or has lost its primary. The
// next request then chooses again. Only commands that wait or follow events call it; all others keep to one node.
func (c *Client) FailOver(err error) bool {
	unavailable := HasExitCode(err, ExitCannotConnect) || HasExitCode(err, ExitNotPrimary)
	if !unavailable || c.chosen.Load() == nil {
		return false
	}
	c.choosing.Lock()
	defer c.choosing.Unlock()
	c.lost = true
	return true
}
