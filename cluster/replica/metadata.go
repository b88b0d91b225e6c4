package replica

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/birthtime"
	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
	"github.com/leasemq/broker/cluster/internal/recovery"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/fsync"
)

// Layout of a cluster node's data directory.
const (
	metadataName     = "cluster.json"
	metadataCopyName = "cluster.json.copy" // a copy of cluster.json; if either is damaged, the other restores it
	storeDir         = "store"
	logDir           = "log"         // this node's replica of the embedded log
	checkpointsDir   = "checkpoints" // snapshots being sent to peers
	stagingSuffix    = ".new"        // marks a store that is still being written
)

func storePath(dir string) string { return filepath.Join(dir, storeDir) }

// metadataVersion is the format of cluster.json. This package reads no other format.
const metadataVersion = 4

// metadata is the node's persistent identity and its record of the cluster.
type metadata struct {
	Version int    `json:"version"`
	Cluster string `json:"cluster"`
	Node    string `json:"node"`
	Shard   int    `json:"shard,omitzero"`
	// Where the log is stored; empty until the log is first opened.
	Backend    string `json:"backend,omitempty"`
	ID         string `json:"id"` // random identifier of the data directory
	Generation uint32 `json:"generation"`
	// Nodes that store the log; empty before discovery, and with a database.
	Log []recovery.LogMember `json:"log,omitempty"`

	Created birthtime.Time `json:"created,omitzero"` // distinguishes the data directory from a copy of it
	// Random; lists of log members are merged only if it is the same.
	ClusterID string `json:"cluster_id,omitempty"`
	Refused   string `json:"refused,omitempty"` // why the data directory must never be used again

	Address string `json:"address,omitempty"` // gossip address that the node announced at its latest start
	Moves   uint32 `json:"moves,omitzero"`    // number of times that Address has changed

	Brokers peers.Roster `json:"brokers,omitempty"`
}

// heldBy reports whether peer holds the name of l, as far as is known.
func heldBy(l recovery.LogMember, peer gossip.Member) bool {
	if l.ID == "" {
		return true
	}
	return l.ID == peer.OriginalID() && l.Address == peer.Address
}

func namedMembers(names []string) (list []recovery.LogMember) {
	for _, name := range names {
		list = append(list, recovery.LogMember{Node: name})
	}
	return list
}

// recorded reports whether this data directory holds a log member's name according to its own list.
func (md *metadata) recorded() bool { return recovery.FindMember(md.Log, md.Node).ID == md.ID }

// added reports whether this node is an added broker, that is, a broker without its own replica of the log. See ADR 17.
func (md *metadata) added() bool { return md.Log != nil && !slices.Contains(md.logMembers(), md.Node) }

// refusal returns an error if this data directory must never be used again.
func (md *metadata) refusal() error {
	if md.Refused == "" {
		return nil
	}
	return fmt.Errorf("%s, so this data directory can no longer join the cluster; "+
		"keep it until 'broker cluster status' shows a primary, and use an empty one to add this machine again",
		md.Refused)
}

// rank returns this node's place in the failover order. A node with a lower rank tries to become the primary sooner.
//
// Brokers are ranked in the order of their names, but the first two share rank 0. That way, a standby with rank 0
// remains no matter which broker fails. For example, a, b and c get the ranks 0, 0 and 1. If c is the primary and
// fails, a and b compete, and the first to append its epoch record wins. Added brokers come after the brokers that
// store the log.
func (md *metadata) rank() int {
	rank := -1
	for _, l := range md.Log {
		if !l.Witness && (l.Node < md.Node || md.added()) {
			rank++
		}
	}
	return max(rank, 0)
}

// logMembers returns the sorted names of the nodes that store the log.
func (md *metadata) logMembers() (names []string) {
	for _, l := range md.Log {
		names = append(names, l.Node)
	}
	return names
}

// The first JSON field of a metadata file is "checksum", a CRC-32 of the rest of the file, and the second is "version".
// Later formats must keep both, so that another format can be told from damage.
const (
	checksumPrefix      = "{\n  \"checksum\": \""
	checksumHeaderBytes = len(checksumPrefix + `00000000",`)
)

func withChecksum(rest []byte) []byte {
	return fmt.Appendf(nil, `%s%08x",%s`, checksumPrefix, crc32.ChecksumIEEE(rest), rest)
}

// metadataFile manages cluster.json and its backup copy. It keeps the current metadata in memory, so reading the
// metadata never waits for the disk.
type metadataFile struct {
	dir     string
	mu      sync.Mutex // serializes updates
	current atomic.Pointer[metadata]
}

// openMetadata loads cluster.json and its copy, and repairs or creates them as needed. It fails if they belong to
// another node, shard or cluster.
func openMetadata(dir, clusterName, node string, shard int, logger *slog.Logger) (*metadataFile, error) {
	f := &metadataFile{dir: dir}
	md, err := readMetadata(dir, logger)
	switch {
	case err != nil:
		return nil, err
	case md == nil:
		if hasLog(dir) {
			logger.Warn("cluster metadata is missing; rebuilding it from the other nodes", "file", metadataName)
		}
		md = &metadata{
			Version:    metadataVersion,
			Cluster:    clusterName,
			Node:       node,
			Shard:      shard,
			ID:         rand.Text(),
			Generation: 1,
			Created:    birthtime.Of(dir),
		}
		err = f.write(md)
	case md.Cluster != clusterName || md.Node != node:
		return nil, fmt.Errorf("data directory %s belongs to node %s of cluster %s, not node %s of cluster %s; "+
			"correct the names or use an empty data directory", dir, md.Node, md.Cluster, node, clusterName)
	case md.Shard != shard:
		return nil, fmt.Errorf("data directory %s belongs to shard %d, not shard %d; "+
			"correct cluster.shard (--shard) or use an empty data directory",
			dir, md.Shard, shard)
	case md.ClusterID != "" && md.Created.Differs(birthtime.Of(dir)):
		// The original may be running, or may have acknowledged more writes. So the copy must not vote in its place
		// until it has been admitted like any replacement.
		logger.Warn("the data directory is a copy; the other log members must accept it as a replacement")
		md.ID = rand.Text()
		md.Created = birthtime.Of(dir)
		md.Address = ""
		md.Moves = 0
		err = f.write(md)
	default:
		// Rewrite both files, in case one is damaged or outdated. A failure, as on a full disk, only causes a warning:
		// at least one file is intact, so the node can still start.
		if err := f.write(md); err != nil {
			logger.Warn("rewriting the cluster metadata failed", "error", err)
		}
	}
	f.current.Store(md)
	return f, err
}

// hasLog reports whether the data directory holds a replica of the embedded log.
func hasLog(dir string) bool {
	files, _ := os.ReadDir(filepath.Join(dir, logDir)) // the directory may not exist
	return len(files) > 0
}

// readMetadata reads cluster.json or, if that is damaged or missing, its copy. It returns nil if neither exists.
func readMetadata(dir string, logger *slog.Logger) (*metadata, error) {
	md, err := readMetadataFile(filepath.Join(dir, metadataName))
	spare, spareErr := readMetadataFile(filepath.Join(dir, metadataCopyName))
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case !missing && !errors.Is(err, change.ErrCorrupt):
		if errors.Is(spareErr, change.ErrCorrupt) {
			logger.Warn("the copy of the cluster metadata is damaged; rewriting it", "error", spareErr)
		}
		return md, err
	case spareErr == nil:
		logger.Warn("cluster metadata is damaged or missing; restoring it from its copy", "error", err)
		return spare, nil
	case errors.Is(spareErr, cluster.ErrFormat):
		return nil, spareErr
	case missing && errors.Is(spareErr, fs.ErrNotExist):
		return nil, nil
	}
	return nil, fmt.Errorf("%w; %w; to rebuild these files from the other nodes, "+
		"remove them and restart under the same node name, "+
		"or replace the node by starting it with an empty data directory", err, spareErr)
}

// readMetadataFile reads one file. The error wraps change.ErrCorrupt if the file is damaged, and cluster.ErrFormat if
// it has another format.
func readMetadataFile(path string) (*metadata, error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, syscall.EIO) { // a bad sector
		err = fmt.Errorf("%w: %w", change.ErrCorrupt, err)
	}
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(b, withChecksum(b[min(checksumHeaderBytes, len(b)):])) {
		return nil, fmt.Errorf("%s: %w: checksum mismatch", path, change.ErrCorrupt)
	}
	var md metadata
	// The version is decoded first, so it is known even if another format's remaining fields cannot be decoded.
	if err := json.Unmarshal(b, &md); err != nil || md.Version != metadataVersion {
		return nil, cmp.Or(cluster.CheckFormat(path, md.Version, metadataVersion), err)
	}
	return &md, nil
}

// get returns the current metadata, which the caller must not modify.
func (f *metadataFile) get() *metadata { return f.current.Load() }

// update calls the edit function on a shallow copy of the metadata, and saves the result. The new metadata takes effect
// in memory even if saving fails.
func (f *metadataFile) update(edit func(*metadata)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	md := *f.get()
	edit(&md)
	f.current.Store(&md)
	return f.write(&md)
}

// write saves md to cluster.json and its copy. If a crash leaves the two files different, the next start uses
// cluster.json.
func (f *metadataFile) write(md *metadata) error {
	b, err := json.Marshal(md, jsontext.WithIndent("  "))
	if err != nil {
		return err
	}
	b = withChecksum(append(b[len("{"):], '\n'))
	if err := f.replace(metadataName, b); err != nil {
		return err
	}
	return f.replace(metadataCopyName, b)
}

// replace writes a file atomically and durably, unless it already has the given contents.
func (f *metadataFile) replace(name string, b []byte) error {
	path := filepath.Join(f.dir, name)
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, b) {
		return nil
	}
	return fsync.ReplaceFile(path, b)
}

// CheckFormat returns an error that wraps cluster.ErrFormat if the metadata or the log replica in dir has another
// format. Call it before anything writes to dir. It does not check the store, and leaves damage for [New] to handle.
func CheckFormat(dir string) error {
	md, err := readMetadata(dir, slog.New(slog.DiscardHandler))
	if errors.Is(err, cluster.ErrFormat) {
		return err
	}
	// A node rebuilds lost metadata and keeps its log, so the metadata alone does not prove the log's format.
	_, err = os.Stat(filepath.Join(dir, logDir, "jetstream"))
	if err == nil || md != nil && md.Backend == "NATS" {
		return fmt.Errorf("%w: %s belongs to a cluster that kept its log in NATS JetStream, which this version cannot read; "+
			"run 'broker backup create' or 'broker backup download' with the earlier version, "+
			"and then 'broker restore' with this one into empty data directories", cluster.ErrFormat, dir)
	}
	return wal.CheckFormat(filepath.Join(dir, logDir))
}

// CheckStandalone returns an error if dir belongs to a cluster node. A standalone node would not find the queues in
// such a directory, and would start empty.
func CheckStandalone(dir string) error {
	md, err := readMetadata(dir, slog.New(slog.DiscardHandler))
	if md == nil && err == nil && hasLog(dir) {
		return fmt.Errorf("data directory %s belongs to a cluster node; set node.name (--node)", dir)
	}
	if md != nil {
		return fmt.Errorf("data directory %s belongs to node %s of cluster %s; set node.name (--node), "+
			"restore a backup ('broker backup download'), or copy the data with 'broker store salvage'",
			dir, md.Node, md.Cluster)
	}
	return err
}

// ShardOf returns the shard of a node's data directory, or of a store inside that directory, such as a quarantined one.
// It returns 0 if it finds no readable metadata.
func ShardOf(dir string) int {
	for range 3 { // a quarantined store is two levels below the data directory
		if md, _ := readMetadata(dir, slog.New(slog.DiscardHandler)); md != nil {
			return md.Shard
		}
		dir = filepath.Join(dir, "..")
	}
	return 0
}

// recordAddress saves the node's gossip address and counts how often it has changed.
func (f *metadataFile) recordAddress(address string) error {
	if f.get().Address == address {
		return nil
	}
	return f.update(func(md *metadata) {
		if md.Address != "" {
			md.Moves++
		}
		md.Address = address
	})
}
