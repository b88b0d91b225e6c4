package jetstream

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/internal/wait"
)

// Durability describes whether the servers fsync every write.
type Durability uint8

// Durability levels.
const (
	Unverified Durability = iota // not all servers' settings could be read
	Unsynced                     // at least one server acknowledges writes before fsync
	Synced                       // each server fsyncs each write
)

// String returns the name of d.
func (d Durability) String() string {
	switch d {
	case Unsynced:
		return "unsynced"
	case Synced:
		return "synced"
	}
	return "unverified"
}

// Open opens a cluster's log and creates its stream if necessary. It waits for the servers until ctx ends. It
// rejects an unsuitable setup with ErrUnsynced, ErrOldServer, ErrStandalone, ErrSettings, ErrReplicas,
// ErrSuperseded or cluster.ErrFormat.
func Open(ctx context.Context, o Options) (*Log, error) {
	o, err := o.check()
	if err != nil {
		return nil, err
	}
	l := &Log{
		o:             o,
		nc:            o.Conn,
		batches:       map[uint64]*pendingBatch{},
		inbox:         o.Conn.NewInbox() + ".",
		resend:        make(chan struct{}, 1),
		leading:       make(chan struct{}),
		leaderElected: make(chan struct{}, 1),
		ended:         make(chan struct{}),
		name:          streamName(o.Name, o.Generation),
		subject:       appendSubject(o.Name, o.Generation),
		tail:          fmt.Sprintf("lease.rep.%s.g%d", o.Name, o.Generation),
	}
	if err := l.whileConnected(ctx, l.nc, l.checkServer); err != nil {
		return nil, err
	}
	if l.js, err = jetstream.New(o.Conn); err != nil {
		return nil, err
	}
	info, err := l.openStream(ctx)
	if err != nil {
		return nil, fmt.Errorf("stream %s: %w", l.name, err)
	}
	if err := l.checkPeers(ctx, info); err != nil {
		return nil, fmt.Errorf("stream %s: %w", l.name, err)
	}
	if l.sub, err = o.Conn.Subscribe(l.inbox+"*", l.handleReply); err != nil {
		return nil, err
	}
	l.background.Go(l.resendLoop)
	if o.Server != nil {
		l.background.Go(func() {
			o.Server.Elect(l.ended, info.Cluster.RaftGroup, l.stalled, l.signalLeading, l.resendNow)
		})
		l.background.Go(l.receiveStalls)
	}
	if o.Server != nil || o.Remote {
		l.background.Go(l.reportStalls)
	}
	return l, nil
}

// streamName returns the stream name for a log generation.
func streamName(cluster string, generation uint32) string {
	return fmt.Sprintf("%s%d", streamPrefix(cluster), generation)
}

// appendSubject returns the subject on which a generation's stream receives records.
func appendSubject(cluster string, generation uint32) string {
	return fmt.Sprintf("lease.log.%s.g%d", cluster, generation)
}

func streamPrefix(cluster string) string { return "LEASE_" + cluster + "_g" }

// StreamPattern returns a pattern, as in path.Match, for the stream that holds the given generation of any cluster's
// log. Generation 0 matches every generation.
func StreamPattern(generation uint32) string {
	if generation == 0 {
		return streamPrefix("*") + "*"
	}
	return streamName("*", generation)
}

// Generations lists the generations of a cluster's log that exist on the NATS servers, in ascending order. Each
// generation is one stream. If the servers are unavailable, Generations waits until ctx ends.
func Generations(ctx context.Context, nc *nats.Conn, cluster string) ([]uint32, error) {
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	for {
		found, err := tryGenerations(ctx, js, streamPrefix(cluster))
		if err == nil {
			return found, nil
		}
		if wait.Sleep(ctx, readRetry) != nil {
			return nil, errors.Join(err, ctx.Err())
		}
	}
}

func tryGenerations(ctx context.Context, js jetstream.JetStream, prefix string) ([]uint32, error) {
	ctx, cancel := context.WithTimeout(ctx, tryWait)
	defer cancel()
	names := js.StreamNames(ctx)
	var found []uint32
	for name := range names.Name() {
		rest, ok := strings.CutPrefix(name, prefix)
		if n, err := strconv.ParseUint(rest, 10, 32); ok && err == nil {
			found = append(found, uint32(n))
		}
	}
	slices.Sort(found)
	return found, names.Err()
}

// whileConnected repeats f until nc has stayed connected during a whole call, and returns that call's result. A
// connection that is down reports empty server settings and loses responses, which says nothing about the servers.
func (l *Log) whileConnected(ctx context.Context, nc *nats.Conn, f func() error) error {
	for first := true; !nc.IsClosed(); first = false {
		if reconnects := nc.Stats().Reconnects; nc.IsConnected() {
			err := f()
			if nc.IsConnected() && nc.Stats().Reconnects == reconnects {
				return err
			}
		}
		if first {
			l.o.Logger.Warn("waiting for the log servers", "reason", nats.ErrDisconnected)
		}
		if wait.Sleep(ctx, readRetry) != nil {
			return errors.Join(nats.ErrDisconnected, ctx.Err())
		}
	}
	return nats.ErrConnectionClosed
}

// checkServer checks the version and settings of the connected server.
func (l *Log) checkServer() error {
	if err := checkVersion(l.nc.ConnectedServerVersion()); err != nil {
		return err
	}
	if l.nc.ConnectedClusterName() == "" {
		return fmt.Errorf("%s: %w", l.nc.ConnectedServerName(), ErrStandalone)
	}
	if limit := l.nc.MaxPayload(); limit < minPayload {
		return fmt.Errorf("%w: max_payload is %d, want at least %d", ErrSettings, limit, minPayload)
	}
	return nil
}

// checkVersion refuses servers that are too old.
func checkVersion(version string) error {
	majorText, rest, _ := strings.Cut(strings.TrimPrefix(version, "v"), ".")
	minorText, _, _ := strings.Cut(rest, ".")
	major, err := strconv.Atoi(majorText)
	minor, minorErr := strconv.Atoi(minorText)
	olderMinor := major == versionMajor && minor < versionMinor
	if err != nil || minorErr != nil || major < versionMajor || olderMinor {
		return fmt.Errorf("%w: version %q, want %d.%d or newer", ErrOldServer, version, versionMajor, versionMinor)
	}
	return nil
}

// config returns the required stream configuration.
func (l *Log) config() jetstream.StreamConfig {
	return jetstream.StreamConfig{
		Name: l.name, Subjects: []string{l.subject}, Description: "replicated log of LeaseMQ: do not change",
		Retention: jetstream.LimitsPolicy, Storage: jetstream.FileStorage, Replicas: replicas,
		Discard: jetstream.DiscardNew, MaxBytes: l.o.MaxBytes, MaxMsgs: -1, MaxMsgsPerSubject: -1, MaxConsumers: -1,
		Duplicates: duplicateWindow, DenyDelete: true, AllowDirect: true, AllowAtomicPublish: true,
		Metadata:  map[string]string{formatKey: strconv.Itoa(streamFormat)},
		RePublish: &jetstream.RePublish{Source: l.subject, Destination: l.tail},
	}
}

// openStream finds or creates the stream. It retries, because servers that have just started may not have
// found each other or elected a leader yet.
func (l *Log) openStream(ctx context.Context) (*jetstream.StreamInfo, error) {
	nextWarning := time.Now().Add(openQuiet)
	var reason error
	for {
		info, err := l.tryStream(ctx)
		if err == nil && info.Cluster != nil && info.Cluster.Leader != "" {
			if err = l.checkConfig(&info.Config); err != nil {
				return nil, err
			}
			if err = l.grow(ctx, info.Config); err == nil {
				return info, nil
			}
		}
		if isPermanent(err) {
			return nil, err
		}
		// A timeout must not replace a more specific error.
		if reason == nil || !errors.Is(err, context.DeadlineExceeded) {
			reason = cmp.Or(err, errNoLeader)
		}
		if time.Now().After(nextWarning) {
			l.o.Logger.Warn("waiting for the log servers", "reason", reason)
			nextWarning = time.Now().Add(openWarnInterval)
		}
		if wait.Sleep(ctx, readRetry) != nil {
			return nil, errors.Join(reason, ctx.Err())
		}
	}
}

// grow raises the size limit of a stream with the given settings to Options.MaxBytes.
//
// It never lowers the limit, because NATS would delete the oldest records at once. Instead, Info reports the lower size,
// to which the primary then trims the log.
func (l *Log) grow(ctx context.Context, config jetstream.StreamConfig) error {
	if config.MaxBytes >= l.o.MaxBytes {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, tryWait)
	defer cancel()
	from := config.MaxBytes
	config.MaxBytes = l.o.MaxBytes
	if _, err := l.js.UpdateStream(ctx, config); err != nil {
		return fmt.Errorf("raise the log's size from %d to %d bytes (cluster.log_size): %w", from, l.o.MaxBytes, err)
	}
	return nil
}

// errNoLeader means that the stream exists but cannot be used yet.
var errNoLeader = errors.New("the stream has no leader")

// noPeers is JetStream's error code when it cannot find enough online servers with space for a new stream.
const noPeers jetstream.ErrorCode = 10005

// isPermanent reports whether retrying cannot resolve err.
func isPermanent(err error) bool {
	if errors.Is(err, ErrSuperseded) {
		return true
	}
	var refused *jetstream.APIError
	return errors.As(err, &refused) && refused.Code == 400 && refused.ErrorCode != noPeers &&
		!errors.Is(err, jetstream.ErrStreamNameAlreadyInUse)
}

func (l *Log) tryStream(ctx context.Context) (info *jetstream.StreamInfo, err error) {
	ctx, cancel := context.WithTimeout(ctx, tryWait)
	defer cancel()
	l.stream, err = l.js.Stream(ctx, l.name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		// The stream is missing. Before creating it, check that a reseed has not replaced it with a later generation.
		var found []uint32
		found, err = tryGenerations(ctx, l.js, streamPrefix(l.o.Name))
		switch n := len(found); {
		case err != nil:
		case n > 0 && found[n-1] > l.o.Generation:
			err = ErrSuperseded
		case n > 0 && found[n-1] == l.o.Generation:
			err = errNoLeader // it has just been created, and other nodes may already be using it
		default:
			if err = l.removeEarlier(ctx, found); err == nil {
				l.stream, err = l.js.CreateStream(ctx, l.config())
			}
		}
	}
	if err != nil {
		return nil, err
	}
	return l.stream.CachedInfo(), nil
}

// removeEarlier deletes the streams of earlier generations, to free disk space and to stop nodes from using those
// streams.
//
// A stream that has ever held records is deleted only if Options.ReplaceEarlier is set.
func (l *Log) removeEarlier(ctx context.Context, found []uint32) error {
	for _, g := range found {
		name := streamName(l.o.Name, g)
		if !l.o.ReplaceEarlier {
			if err := l.sealEmpty(ctx, g); err != nil {
				return err
			}
		}
		if err := l.js.DeleteStream(ctx, name); err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) {
			return fmt.Errorf("remove generation %d: %w", g, err)
		}
	}
	return nil
}

// sealEmpty fails if a broker has written to a generation's stream. Otherwise it takes the first sequence number, so that
// no broker can become the primary on that stream before it is deleted.
func (l *Log) sealEmpty(ctx context.Context, generation uint32) error {
	s, err := l.js.Stream(ctx, streamName(l.o.Name, generation))
	if err != nil {
		return err
	}
	switch info := s.CachedInfo(); {
	case info.Cluster == nil || info.Cluster.Leader == "":
		return errNoLeader
	case info.State.LastSeq == 0:
		subject := appendSubject(l.o.Name, generation)
		_, err := l.js.Publish(ctx, subject, cluster.SealRecord(), jetstream.WithExpectLastSequence(0))
		if err != nil {
			// Do not wrap the error. A conflict is not permanent, because another node may have sealed the stream.
			return fmt.Errorf("seal generation %d: %s", generation, err.Error())
		}
		return nil
	case info.State.LastSeq == 1:
		if m, err := s.GetMsg(ctx, 1); err != nil || bytes.Equal(m.Data, cluster.SealRecord()) {
			return err
		}
	}
	return fmt.Errorf("the log servers are at generation %d, but this node's data is at generation %d: "+
		"check whether the data belongs to another cluster",
		generation, l.o.Generation)
}

// checkConfig compares the stream's settings with the required ones.
func (l *Log) checkConfig(got *jetstream.StreamConfig) error {
	format, _ := strconv.Atoi(got.Metadata[formatKey]) // a stream without the key has format 0
	if err := cluster.CheckFormat("this log", format, streamFormat); err != nil {
		return err
	}
	want := l.config()
	for _, s := range []struct {
		name      string
		got, want any
	}{
		{"subjects", fmt.Sprint(got.Subjects), fmt.Sprint(want.Subjects)},
		{"retention", got.Retention, want.Retention},
		{"storage", got.Storage, want.Storage},
		{"num_replicas", got.Replicas, want.Replicas},
		{"discard", got.Discard, want.Discard},
		{"max_bytes", got.MaxBytes >= minLogBytes, true},
		{"max_msgs", got.MaxMsgs, want.MaxMsgs},
		{"max_msgs_per_subject", got.MaxMsgsPerSubject, want.MaxMsgsPerSubject},
		{"max_age", got.MaxAge, want.MaxAge},
		{"max_msg_size", got.MaxMsgSize <= 0 || got.MaxMsgSize >= minPayload, true},
		{"duplicate_window", got.Duplicates, want.Duplicates},
		{"deny_delete", got.DenyDelete, true},
		{"deny_purge", got.DenyPurge, false},
		{"allow_direct", got.AllowDirect, true},
		{"allow_atomic", got.AllowAtomicPublish, true},
		{"allow_rollup_hdrs", got.AllowRollup, false},
		{"allow_msg_ttl", got.AllowMsgTTL, false},
		{"sealed", got.Sealed, false},
		{"no_ack", got.NoAck, false},
		{"compression", got.Compression, want.Compression},
		{"persist_mode", got.PersistMode, want.PersistMode},
		{"mirror", got.Mirror == nil && len(got.Sources) == 0, true},
		{"subject_transform", got.SubjectTransform == nil, true},
		{"republish", got.RePublish != nil && *got.RePublish == *want.RePublish, true},
	} {
		if s.got != s.want {
			return fmt.Errorf("%w: %s is %v, want %v", ErrSettings, s.name, s.got, s.want)
		}
	}
	return nil
}

// checkPeers verifies that enough servers hold the stream. If possible, it also checks their NATS versions and whether
// they fsync every write.
func (l *Log) checkPeers(ctx context.Context, info *jetstream.StreamInfo) error {
	peers := []string{info.Cluster.Leader}
	online := []string{info.Cluster.Leader}
	for _, p := range info.Cluster.Replicas {
		peers = append(peers, p.Name)
		if !p.Offline && p.Active < peersWait {
			online = append(online, p.Name)
		}
	}
	if len(peers) < replicas {
		return fmt.Errorf("%w: found %d, want %d", ErrReplicas, len(peers), replicas)
	}
	if l.o.Remote {
		l.synced.Store(uint32(Synced)) // embedded servers always fsync
		return nil
	}
	if l.o.System == nil {
		l.o.Logger.Warn("cannot verify that the log servers fsync every write without a NATS system account")
		return nil
	}
	var servers map[string]serverInfo
	err := l.whileConnected(ctx, l.o.System, func() (err error) {
		servers, err = l.queryServers(ctx, online)
		return err
	})
	if err != nil {
		return fmt.Errorf("query server settings: %w", err)
	}
	synced := Synced
	defer func() { l.synced.Store(uint32(synced)) }()
	for _, name := range peers {
		s, ok := servers[name]
		switch {
		case !ok, s.Data.Config.StoreDir == "":
			// A server whose JetStream is stopped, as on a full disk, sends no settings.
			if synced == Synced {
				synced = Unverified
			}
			if l.o.Server == nil { // embedded servers always fsync, so there is nothing to act on
				l.o.Logger.Warn("cannot verify that a log server fsyncs every write: no response", "server", name)
			}
			continue
		case !s.Data.Config.SyncAlways && !l.o.AllowUnsynced:
			synced = Unsynced
			return fmt.Errorf("%s: %w", name, ErrUnsynced)
		case !s.Data.Config.SyncAlways:
			l.o.Logger.Warn("log server does not fsync every write: a power failure can lose acknowledged messages",
				"server", name)
			synced = Unsynced
		}
		if err := checkVersion(s.Server.Version); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// serverInfo is a NATS server's response to a JetStream status (JSZ) request.
type serverInfo struct {
	Server struct {
		Name    string `json:"name"`
		Version string `json:"ver"`
	} `json:"server"`
	Data struct {
		Config struct {
			SyncAlways bool   `json:"sync_always"`
			StoreDir   string `json:"store_dir"`
		} `json:"config"`
	} `json:"data"`
}

// queryServers returns the settings of all servers that respond in time, by server name.
// It waits longer for the servers that are known to be online.
func (l *Log) queryServers(ctx context.Context, online []string) (map[string]serverInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, peersWait)
	defer cancel()
	replies, err := l.o.System.SubscribeSync(l.o.System.NewInbox())
	if err != nil {
		return nil, err
	}
	defer func() { _ = replies.Unsubscribe() }()
	if err := l.o.System.PublishRequest("$SYS.REQ.SERVER.PING.JSZ", replies.Subject, nil); err != nil {
		return nil, err
	}
	servers := map[string]serverInfo{}
	for {
		quiet := peersWait / 8
		if slices.ContainsFunc(online, func(name string) bool { return servers[name].Server.Name == "" }) {
			quiet = peersWait
		}
		waiting, cancel := context.WithTimeout(ctx, quiet)
		m, err := replies.NextMsgWithContext(waiting)
		cancel()
		if err != nil {
			return servers, nil // the caller warns that it cannot check the fsync setting of the missing servers
		}
		var s serverInfo
		if json.Unmarshal(m.Data, &s) == nil && s.Server.Name != "" {
			servers[s.Server.Name] = s
		}
	}
}

// Leader implements cluster.LeaderMover.
func (l *Log) Leader(ctx context.Context) (string, error) {
	if l.o.Server == nil && !l.o.Remote {
		return "", nil
	}
	info, err := l.stream.Info(ctx)
	if err != nil || info.Cluster == nil {
		return "", err
	}
	return info.Cluster.Leader, nil
}

// Leading implements cluster.LeaderMover.
func (l *Log) Leading() <-chan struct{} { return l.leading }

// signalLeading wakes a receiver of the Leading channel, if one is waiting.
func (l *Log) signalLeading() {
	l.ledAt.Store(new(time.Now()))
	wait.Signal(l.leading)
}

// Isolated implements cluster.LocalLog.
func (l *Log) Isolated(ctx context.Context) bool {
	if at := l.ledAt.Load(); at == nil || time.Since(*at) > l.o.AckTimeout || l.o.System == nil {
		return false
	}
	replies, err := l.o.System.SubscribeSync(l.o.System.NewInbox())
	if err != nil {
		return true
	}
	defer func() { _ = replies.Unsubscribe() }()
	err = l.o.System.PublishRequest("$SYS.REQ.SERVER.PING.IDZ", replies.Subject, nil)
	for n := 0; n < replicas/2+1 && err == nil; n++ { // one of the replies is this server's
		_, err = replies.NextMsgWithContext(ctx)
	}
	return err != nil
}

// maxCandidateLag is how many entries a server may lack and still be chosen as the leader. Under load, a healthy follower
// lacks those in flight.
const maxCandidateLag = 16

// NextLeader implements cluster.LeaderMover. It chooses among the servers that are online and up to date. The first
// choice is the server named in Options.Prefer. The last choice is the server to which this Log is connected.
func (l *Log) NextLeader(ctx context.Context, from string, avoid []string) (to string, err error) {
	info, err := l.stream.Info(ctx)
	if err != nil {
		return "", err
	}
	if info.Cluster == nil || info.Cluster.Leader != from {
		return "", fmt.Errorf("%s no longer leads the log", from)
	}
	l.group.Store(info.Cluster.RaftGroup)
	for _, p := range info.Cluster.Replicas {
		online := !p.Offline && p.Active <= replicaGrace && (l.o.Server == nil || l.o.Server.Reaches(p.Name))
		closeBehind := p.Lag > 0 && p.Lag <= maxCandidateLag && p.Active > 0 && p.Active < lagWindow/2
		current := p.Current || closeBehind
		eligible := current && online && !slices.Contains(avoid, p.Name)
		if eligible && (to == "" || to == l.nc.ConnectedServerName() || p.Name == l.o.Prefer) {
			to = p.Name
		}
	}
	if to == "" {
		return "", errors.New("no other server is healthy and up to date")
	}
	return to, nil
}

// MoveLeader implements cluster.LeaderMover.
func (l *Log) MoveLeader(ctx context.Context, from, to string) error {
	request := fmt.Sprintf(`{"placement":{"preferred":%q}}`, to)
	response, err := l.nc.RequestWithContext(ctx, "$JS.API.STREAM.LEADER.STEPDOWN."+l.name, []byte(request))
	if err != nil {
		return err
	}
	var a ack
	if err := json.Unmarshal(response.Data, &a); err != nil {
		return err
	}
	if a.Error != nil {
		return fmt.Errorf("move leader to %s: %s (%d)", to, a.Error.Description, a.Error.ErrCode)
	}
	// While the embedded server sees an election in progress, do not call leaderMoved. Its requests would get no
	// response, and waiting for them to time out would delay the return from MoveLeader.
	group, _ := l.group.Load().(string)
	for timeout := moveTryWait; ; {
		if l.o.Server == nil || !l.o.Server.Electing(group, from) {
			if l.leaderMoved(ctx, from, timeout) {
				return nil
			}
			timeout = min(2*timeout, 4*moveTryWait) // the new leader may be distant
		}
		if err := wait.Sleep(ctx, movePoll); err != nil {
			return fmt.Errorf("move leader to %s: %w", to, err)
		}
	}
}

// leaderMoved reports whether the log has a new leader that accepts records. The from argument names the old leader.
//
// The check uses a short timeout, because requests get no response while there is no leader.
func (l *Log) leaderMoved(ctx context.Context, from string, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	info, err := l.stream.Info(ctx)
	moved := err == nil && info.Cluster != nil && info.Cluster.Leader != "" && info.Cluster.Leader != from
	return moved && l.leaderReachable(ctx)
}

// probeSeq is a sequence number past the end of any log.
const probeSeq = 1 << 62

// leaderReachable reports whether appends reach the leader. Just after an election, the local server may know the new
// leader but have no route to it yet.
//
// The check sends an append that expects an impossible sequence number, so nothing is stored. A "wrong last sequence"
// error proves that the leader received the append.
func (l *Log) leaderReachable(ctx context.Context) bool {
	got := make(chan error, 1)
	probe := &nats.Msg{Subject: l.subject, Header: nats.Header{headerExpectedLast: {strconv.FormatUint(probeSeq, 10)}}}
	l.publish(probe, func(_ *ack, err error) { got <- err })
	select {
	case err := <-got:
		var wrong *cluster.WrongLastError
		return errors.As(err, &wrong)
	case <-ctx.Done():
		return false
	}
}
