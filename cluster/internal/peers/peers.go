package peers

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/core/change"
)

// Bounds and defaults of Peers.
const (
	maxNodes     = 64                     // maximum number of responses that Peers.All collects
	defaultWait  = 2 * time.Second        // request timeout
	defaultQuiet = 200 * time.Millisecond // see ClientOptions.Quiet
	// Added to a request's timeout, so that the peer's own timeout error can arrive.
	waitGrace = time.Second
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
	// Nodes returns the names of the nodes that [Peers.All] waits for. If the function is nil or returns no names,
	// Peers.All returns once no response has arrived for the Quiet duration.
	Nodes func() []string
	// OnStatus, if set, is called as soon as a response to Peers.All arrives.
	OnStatus func(s Status, roundTrip time.Duration)

	Wait  time.Duration // timeout for fetching a status or a checkpoint chunk; defaults to 2 s
	Quiet time.Duration // how long Peers.All waits for one more response; defaults to 200 ms
}

// New returns a client that uses nc. The caller remains responsible for closing nc.
func New(nc *nats.Conn, o ClientOptions) (*Peers, error) {
	o.Wait = cmp.Or(o.Wait, defaultWait)
	o.Quiet = cmp.Or(o.Quiet, defaultQuiet)
	if o.Cluster == "" || !isWord(o.Cluster, maxClusterBytes) {
		return nil, fmt.Errorf("invalid cluster name %q: use 1 to %d letters, digits, - or _",
			o.Cluster, maxClusterBytes)
	}
	if o.Wait <= 0 || o.Quiet <= 0 {
		return nil, fmt.Errorf("ClientOptions.Wait (%v) and ClientOptions.Quiet (%v) must be positive", o.Wait, o.Quiet)
	}
	return &Peers{nc: nc, o: o, catchUpWait: verifyCatchUpWait, free: freeBytes}, nil
}

// freeBytes returns the free space on the file system that contains dir.
func freeBytes(dir string) (uint64, error) {
	usage, err := vfs.Default.GetDiskUsage(dir)
	return usage.AvailBytes, err
}

// All returns the status of every node that responds in time, including this one, sorted by name. If two nodes have the
// same name, both are listed.
//
// An invalid response or a closed connection is an error. A node that does not respond is simply left out.
func (p *Peers) All(ctx context.Context) ([]Status, error) {
	ctx, cancel := context.WithTimeout(ctx, p.o.Wait)
	defer cancel()
	responses, err := p.nc.SubscribeSync(p.nc.NewInbox())
	if err != nil {
		return nil, fmt.Errorf("request status of all nodes: %w", err)
	}
	defer func() { _ = responses.Unsubscribe() }()
	asked := time.Now()
	ask, err := json.Marshal(&request{Op: opStatus, WaitMS: p.o.Wait.Milliseconds()})
	if err == nil {
		err = p.nc.PublishRequest(subjectPrefix+p.o.Cluster+subjectAll, responses.Subject, ask)
	}
	if err != nil {
		return nil, fmt.Errorf("request status of all nodes: %w", err)
	}
	var absent []string
	if p.o.Nodes != nil {
		absent = slices.Clone(p.o.Nodes())
	}
	known := len(absent) > 0
	var got []Status
	var bad error
	for n := 0; (!known || len(absent) > 0) && n < maxNodes; n++ {
		s, err := p.nextStatus(ctx, responses, !known && len(got) > 0)
		if errors.Is(err, errQuiet) || errors.Is(err, ErrNoNode) {
			break
		}
		if err != nil {
			bad = errors.Join(bad, err)
			if errors.Is(err, nats.ErrConnectionClosed) || errors.Is(err, nats.ErrBadSubscription) {
				break
			}
			continue
		}
		if p.o.OnStatus != nil {
			p.o.OnStatus(s, time.Since(asked))
		}
		got = append(got, s)
		absent = slices.DeleteFunc(absent, func(name string) bool { return name == s.Node })
	}
	slices.SortFunc(got, func(a, b Status) int { return strings.Compare(a.Node, b.Node) })
	return got, bad
}

// errQuiet means that the wait for further responses has timed out.
var errQuiet = errors.New("no more responses")

// nextStatus waits for one response.
func (p *Peers) nextStatus(ctx context.Context, responses *nats.Subscription, quick bool) (Status, error) {
	if quick {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, p.o.Quiet)
		defer cancel()
	}
	m, err := responses.NextMsgWithContext(ctx)
	if errors.Is(err, nats.ErrNoResponders) {
		return Status{}, ErrNoNode
	}
	if ctx.Err() != nil {
		return Status{}, errQuiet
	}
	if err != nil {
		return Status{}, err
	}
	data, err := decodeResponse(m)
	if err != nil {
		return Status{}, err
	}
	return decodeStatus(data)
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
	m, err := p.nc.RequestWithContext(asking, subjectOf(p.o.Cluster, node), data)
	switch {
	case ctx.Err() != nil:
		err = ctx.Err()
	case errors.Is(err, nats.ErrNoResponders),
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
