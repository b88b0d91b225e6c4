package node

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
)

// This file connects the definitions to the node's storage and to the other nodes.

// definitionsListener is the relayed listener on which the primary of shard 0 serves the other nodes' definitions.Store.
const definitionsListener = "_definitions"

const (
	catchUpTimeout        = 2 * time.Second // how long a returning shard waits for shard 0 before it serves clients
	maxDefinitionsMessage = 1 << 30

	followStoreInterval = time.Second // long compared with reading 100,000 users
)

// openDefinitions creates the node's store of definitions.
func (n *Node) openDefinitions() (err error) {
	c := n.config
	o := definitions.Options{Logger: n.log, Audit: n.auditDefinition, Admit: n.policies.admit, Now: n.now}
	o.Retire = n.retireFormerHolders
	switch {
	case c.Clustered():
		n.toWriter = &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return n.replica.DialHome(ctx, definitionsListener)
		}}
		o.Cluster = &definitions.Cluster{
			Name: c.Cluster.Name, Node: c.Node.Name, Shard: c.Cluster.Shard, Witness: c.Cluster.Witness,
			Call: n.callWriter, Peers: n.followers, Discards: n.discardsUnder,
		}
		o.Keys, err = definitions.OpenKeyring(c.Storage.Dir, n.files.secret, n.files.extraSecret)
	case !c.Storage.InMemory:
		o.Keys, err = definitions.OpenKeyring(c.Storage.Dir)
	}
	n.definitions = definitions.New(o)
	return err
}

func (n *Node) auditDefinition(e definitions.Entry, remote net.Addr) {
	entry := audit.Entry{
		Kind:     audit.Changed,
		Protocol: "admin",
		User:     e.Source.User,
		Remote:   remote,
		Action:   string(e.Kind) + ".set",
		Resource: e.Name,
	}
	switch {
	case e.Kind == definitions.KindPolicyOrder:
		entry.Action = "policy.reorder"
	case e.Kind == definitions.KindDisabled && e.Removed():
		entry.Action = "user.enable"
	case e.Kind == definitions.KindDisabled:
		entry.Action = "user.disable"
	case e.Removed():
		entry.Action = string(e.Kind) + ".delete"
	}
	if e.Source.File != "" {
		entry.Reason = "edit of " + e.Source.String()
	}
	entry.Value = e.PublicValue()
	n.audit.Record(entry)
}

// loadDefinitions puts the definitions into effect before an engine is opened with o.
func (n *Node) loadDefinitions(ctx context.Context, o core.Options) error {
	if n.replica != nil && o.Shard != core.HomeShard && !n.replica.Continues() {
		ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
		defer cancel()
		if err := n.definitions.Sync(ctx); err != nil {
			n.log.Info("shard 0 does not respond; starting with this shard's copy of the definitions")
		}
	}
	if err := n.definitions.Open(context.WithoutCancel(ctx), core.PrivateRecordsOf(o)); err != nil {
		return fmt.Errorf("load the definitions: %w", err)
	}
	return nil
}

// prepareAdminLogin fetches the definitions for a cluster node that has just started. It fails if the node cannot get any.
func (n *Node) prepareAdminLogin(ctx context.Context) error {
	if n.replica == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	err := n.definitions.SyncIfNew(ctx)
	if _, relays := n.replica.RemotePrimary(); !relays && n.definitions.Loaded() {
		return nil // the primary of a restored shard has only the admins of its backup
	}
	return err
}

// refreshRoles implements admin.Options.RefreshRoles for a witness. It has no store from which to read the definitions
// while it cannot reach the primary; see followStore.
func (n *Node) refreshRoles(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	if err := n.definitions.Sync(ctx); err != nil {
		return fmt.Errorf("%w: this witness cannot reach the primary to check your role; "+
			"use an admin token, or send the command to a broker", plugins.ErrUnavailable)
	}
	return nil
}

// confirmDefinitions makes an empty or restored shard get the definitions before it calls another shard. That disconnects
// revoked clients.
func (n *Node) confirmDefinitions(ctx context.Context) error {
	if n.config.Cluster.Shard == core.HomeShard {
		return nil
	}
	return n.definitions.SyncIfNew(ctx)
}

// dialShard implements router.Options.Dial.
func (n *Node) dialShard(ctx context.Context, shard int) (net.Conn, error) {
	if err := n.confirmDefinitions(ctx); err != nil {
		return nil, err
	}
	return n.replica.DialShard(ctx, shard)
}

// discardsUnder implements definitions.Cluster.Discards.
func (n *Node) discardsUnder(ctx context.Context, policies []definitions.Entry) (queues []string, err error) {
	t := n.term.Load()
	if t == nil {
		return nil, core.ErrNotPrimary
	}
	// As in destinationPolicies.set, the valid settings apply despite any error.
	list, _ := decodePolicies(policies)
	compiled, _ := queuesettings.CompilePolicies(list, t.node.plugins.Policy().SetAttributes)
	losses, err := t.engine.PreviewPolicies(ctx, compiled, nil)
	for _, loss := range losses {
		queues = append(queues, loss.Queue)
	}
	return queues, err
}

// followDefinitions keeps a cluster node's definitions current until the returned function is called.
func (n *Node) followDefinitions() (stop func()) {
	ctx, cancel := context.WithCancel(n.ctx)
	var following sync.WaitGroup
	following.Go(func() { n.definitions.Follow(ctx) })
	following.Go(func() { n.followStore(ctx) })
	return func() {
		cancel()
		following.Wait()
		n.toWriter.CloseIdleConnections()
	}
}

// followStore keeps the definitions as current as the store on a standby that replicates, but cannot reach the primary of
// shard 0. Its admin API can make a backup of new messages, so it must not admit a user who has been removed.
func (n *Node) followStore(ctx context.Context) {
	var lastRead change.LogPosition
	for wait.Tick(ctx.Done(), followStoreInterval) {
		db := n.store.db.Load()
		if db == nil || n.definitions.WriterResponds() {
			continue
		}
		at := db.Applied()
		if at == lastRead {
			continue
		}
		records := core.PrivateRecordsOf(core.Options{Store: db})
		caughtUp := n.replica.FollowsPrimary()
		if err := n.definitions.ReadReplicated(ctx, records, caughtUp); err != nil {
			n.log.Debug("reading the stored definitions failed", "error", err)
		} else if caughtUp || n.definitions.Loaded() { // otherwise, the read may have ignored the records
			lastRead = at
		}
	}
}

func (n *Node) definitionProblems() (texts []string) {
	if err := n.definitions.CheckOrigin(); err != nil {
		texts = append(texts, err.Error())
	}
	for _, p := range n.definitions.Problems() {
		if p.Kind.Followed() && slices.Contains(n.declared.problems.keys(), settingOf(p.Kind)) {
			continue // a single broker has already said what is left over, with another remedy
		}
		text := p.String()
		if !p.Unreadable && n.replica != nil && n.replica.Single() {
			text += "; a single broker also applies its own files, including removals, before it first serves clients"
		}
		texts = append(texts, text)
	}
	return texts
}

// settingOf returns the setting that supplies entries of a kind.
func settingOf(kind definitions.Kind) string {
	return cmp.Or(map[definitions.Kind]string{
		definitions.KindUser:       "users_file",
		definitions.KindAccessKey:  "sqs.access_keys",
		definitions.KindPermission: "acl_file",
		definitions.KindRole:       "admin.roles",
		definitions.KindQuota:      "quotas",
	}[kind], "policies")
}

// followers implements definitions.Cluster.Peers.
func (n *Node) followers() (peers []definitions.Peer) {
	shards := (shardAdmin{n}).Peers()
	for shard, reachable := range shards {
		peers = append(peers, definitions.Peer{Shard: shard, Alive: reachable})
	}
	for _, s := range n.replica.Shards() {
		// A shard 0 that has lost its data uses no other shard, but those that gossip has found may be serving clients.
		if shards == nil && s.Shard != core.HomeShard && s.Primary != "" {
			peers = append(peers, definitions.Peer{Shard: s.Shard, Alive: true})
		}
		for _, other := range s.Nodes {
			if other.Node != n.config.Node.Name {
				peers = append(peers, definitions.Peer{Node: other.Node, Shard: s.Shard, Alive: other.Alive})
			}
		}
	}
	return peers
}

// callWriter implements definitions.Cluster.Call.
func (n *Node) callWriter(ctx context.Context, message []byte) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://primary/", bytes.NewReader(message))
	if err != nil {
		return nil, err
	}
	request.Header["Idempotency-Key"] = nil // lets the transport retry if an idle connection led to a former primary
	response, err := n.toWriter.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxDefinitionsMessage))
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("the primary of shard 0 responded: %.200s", strings.TrimSpace(string(body)))
	}
	return body, err
}

// serveDefinitions serves the other nodes until ctx is canceled. Only they can reach the listener.
func (t *term) serveDefinitions(ctx context.Context, ln net.Listener) {
	self := t.engine.Client(core.Principal{Broker: true})
	server := &http.Server{
		ReadHeaderTimeout: time.Minute,
		ErrorLog:          slog.NewLogLogger(t.node.log.Handler(), slog.LevelWarn),
		BaseContext:       func(net.Listener) context.Context { return ctx },
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			defer crash.Guard()
			message, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxDefinitionsMessage))
			if err == nil {
				message, err = t.node.definitions.Handle(r.Context(), message)
			}
			// A former primary must not tell a shard that its policies are current.
			if err == nil {
				err = self.ConfirmPrimary()
			}
			if err != nil {
				http.Error(w, err.Error(), http.StatusServiceUnavailable)
				return
			}
			_, _ = w.Write(message) // the caller retries
		}),
	}
	defer server.Close()
	defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
	_ = server.Serve(ln) // a relayed listener fails only when it is closed
}
