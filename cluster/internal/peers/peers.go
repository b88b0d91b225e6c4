package peers

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

// Bounds and defaults of Peers.
const (
	maxNodes    = 64              // maximum number of nodes that Peers.Verify compares
	defaultWait = 2 * time.Second // request timeout
	// Added to a request's timeout, so that the peer's own timeout error can arrive.
	waitGrace = time.Second
	// A request waits this long for a connection, which covers two of a Mesh's attempts to dial.
	connectPolls        = 12
	connectPollInterval = 20 * time.Millisecond
)

// Peers is a client for requests to the nodes of a cluster.
type Peers struct {
	nc *nats.Conn
	o  ClientOptions
	// catchUpWait is how long Verify lets a peer wait for the requested log position. After that, the peer hashes its
	// store at whatever position it has reached.
	catchUpWait time.Duration
	free        func(dir string) (uint64, error)
}

// ClientOptions configures Peers.
type ClientOptions struct {
	Cluster string // cluster name, as in Options
	// Conns returns a connection to the server of each reachable node, including this one, by name; see Mesh.Conns.
	Conns func() map[string]*nats.Conn
	// Nodes, if set, returns the names of the nodes that [Peers.All] waits for. Otherwise, it waits for all in Conns.
	Nodes func() []string
	// OnStatus, if set, is called as soon as a response to Peers.All arrives.
	OnStatus func(s Status, roundTrip time.Duration)

	Wait time.Duration // timeout for fetching a status or a checkpoint chunk; defaults to 2 s
}

// New returns a client for the node whose own server nc is connected to. It does not close any connection.
func New(nc *nats.Conn, o ClientOptions) (*Peers, error) {
	o.Wait = cmp.Or(o.Wait, defaultWait)
	if o.Cluster == "" || !isWord(o.Cluster, maxClusterBytes) {
		return nil, fmt.Errorf("invalid cluster name %q: use 1 to %d letters, digits, - or _",
			o.Cluster, maxClusterBytes)
	}
	if o.Wait <= 0 {
		return nil, fmt.Errorf("ClientOptions.Wait (%v) must be positive", o.Wait)
	}
	return &Peers{nc: nc, o: o, catchUpWait: verifyCatchUpWait, free: freeBytes}, nil
}

// freeBytes returns the free space on the file system that contains dir.
func freeBytes(dir string) (uint64, error) {
	usage, err := vfs.Default.GetDiskUsage(dir)
	return usage.AvailBytes, err
}

// All returns the status of every node that responds in time, including this one, sorted by name. An invalid response is
// an error. A node that does not respond is simply left out.
func (p *Peers) All(ctx context.Context) (all []Status, err error) {
	type result struct {
		node      string
		status    Status
		roundTrip time.Duration
		err       error
	}
	nodes := slices.Collect(maps.Keys(p.o.Conns()))
	awaited := slices.Clone(nodes)
	if p.o.Nodes != nil {
		awaited = slices.Clone(p.o.Nodes())
	}
	nodes = slices.Compact(slices.Sorted(slices.Values(append(nodes, awaited...))))
	results := make(chan result, len(nodes))
	ctx, cancel := context.WithTimeout(ctx, p.o.Wait)
	var asking sync.WaitGroup
	defer crash.Wait(&asking)
	defer cancel()
	for _, node := range nodes {
		asking.Go(func() {
			_, err := p.conn(ctx, node) // keeps the wait for a connection out of the round trip
			asked := time.Now()
			var s Status
			if err == nil {
				s, err = p.Status(ctx, node)
			}
			results <- result{node, s, time.Since(asked), err}
		})
	}

	for len(awaited) > 0 {
		r := <-results
		awaited = slices.DeleteFunc(awaited, func(node string) bool { return node == r.node })
		switch {
		case r.err == nil:
			if p.o.OnStatus != nil {
				p.o.OnStatus(r.status, r.roundTrip)
			}
			all = append(all, r.status)
		case !errors.Is(r.err, ErrNoNode) && ctx.Err() == nil:
			err = errors.Join(err, r.err)
		}
	}
	slices.SortFunc(all, func(a, b Status) int { return strings.Compare(a.Node, b.Node) })
	return all, err
}

// Status returns the status of one node. If the node does not respond, the error wraps ErrNoNode.
func (p *Peers) Status(ctx context.Context, node string) (Status, error) {
	data, err := p.call(ctx, node, &request{Op: opStatus}, p.o.Wait)
	if err != nil {
		return Status{}, err
	}
	s, err := decodeStatus(data)
	if err == nil && s.Node != node {
		err = fmt.Errorf("%w: it came from node %s", ErrMalformed, s.Node)
	}
	if err != nil {
		return Status{}, fmt.Errorf("status of node %s: %w", node, err)
	}
	return s, nil
}

// Handover asks a node to give up the primary role; see cluster.Member.Handover. The last argument names the standby
// that should take over. If that name is empty, any standby may.
//
// The call times out when ctx ends or after 30 minutes.
func (p *Peers) Handover(ctx context.Context, node, to string) error {
	_, err := p.call(ctx, node, &request{Op: opHandover, To: to}, maxWait)
	return err
}

// Digest holds a hash of a node's store, and the log position at which the hash was computed.
type Digest struct {
	Node string
	At   change.LogPosition
	Sum  [32]byte
}

// Digest asks a node to hash its store once it has applied the log record with the given sequence number.
//
// The node waits up to catchUpWait for that record. If the record does not arrive in time, or the node is already past
// it, the node hashes its store as it is. The result says at which position the hash was taken.
//
// The whole call times out when ctx ends or after 30 minutes.
func (p *Peers) Digest(ctx context.Context, node string, at uint64, catchUpWait time.Duration) (Digest, error) {
	data, err := p.call(ctx, node, &request{Op: opDigest, At: at, CatchUpMS: catchUpWait.Milliseconds()}, maxWait)
	if err != nil {
		return Digest{}, err
	}
	d := Digest{Node: node}
	if err := d.decode(data); err != nil {
		return Digest{}, fmt.Errorf("digest of node %s: %w", node, err)
	}
	return d, nil
}

func (d *Digest) decode(data []byte) (err error) {
	var a digestResponse
	if err := json.Unmarshal(data, &a); err != nil {
		return fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	if d.At, err = a.At.decode(); err != nil {
		return err
	}
	if d.Sum, err = decodeSum(a.Sum); err != nil {
		return err
	}
	return nil
}

func decodeSum(s string) (sum [32]byte, err error) {
	if !isHash(s, 2*len(sum)) {
		return sum, fmt.Errorf("%w: invalid hash", ErrMalformed)
	}
	b, err := hex.DecodeString(s)
	copy(sum[:], b)
	return sum, err
}

// conn returns the connection to a node. It waits briefly, in case the node has just started.
func (p *Peers) conn(ctx context.Context, node string) (*nats.Conn, error) {
	for range connectPolls {
		if nc := p.o.Conns()[node]; nc != nil {
			return nc, nil
		}
		if !wait.For(ctx.Done(), connectPollInterval) {
			break
		}
	}
	return nil, ErrNoNode
}

// call sends a request to one node, with the given timeout.
func (p *Peers) call(ctx context.Context, node string, r *request, wait time.Duration) ([]byte, error) {
	if !isNode(node) {
		return nil, fmt.Errorf("invalid node name %.200q: %w", node, change.ErrInvalidArgument)
	}
	if end, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(end))
	}
	r.WaitMS = max(wait.Milliseconds(), 1)
	asking, cancel := context.WithTimeout(ctx, wait+waitGrace)
	defer cancel()
	data, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	var m *nats.Msg
	nc, err := p.conn(asking, node)
	if err == nil {
		m, err = nc.RequestWithContext(asking, subjectOf(p.o.Cluster, node), data)
	}
	switch {
	case ctx.Err() != nil:
		err = ctx.Err()
	case errors.Is(err, nats.ErrNoResponders),
		errors.Is(err, nats.ErrConnectionClosed),
		errors.Is(err, context.DeadlineExceeded),
		errors.Is(err, nats.ErrTimeout):
		err = fmt.Errorf("%w: %w", ErrNoNode, err)
	case err == nil:
		data, err = decodeResponse(m)
	}
	if err != nil {
		return nil, fmt.Errorf("node %s: %s request: %w", node, r.Op, err)
	}
	return data, nil
}
