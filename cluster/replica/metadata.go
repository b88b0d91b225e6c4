package replica

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
)

// Layout of a cluster node's data directory.
const (
	metadataName   = "cluster.json"
	storeDir       = "store"
	logDir         = "log"         // data of the embedded log server
	checkpointsDir = "checkpoints" // snapshots being sent to peers
	stagingSuffix  = ".new"        // marks a file or store that is still being written
)

func storePath(dir string) string { return filepath.Join(dir, storeDir) }

// metadataVersion is the newest supported format of cluster.json.
const metadataVersion = 1

// metadata is the node's persistent identity and its record of the cluster.
type metadata struct {
	Version    int         `json:"version"`
	Cluster    string      `json:"cluster"`
	Node       string      `json:"node"`
	ID         string      `json:"id"` // random identifier of the data directory
	Generation uint32      `json:"generation"`
	Log        []logMember `json:"log,omitempty"` // empty before bootstrap and with an external log
}

// logMember is a node that stores the log.
type logMember struct {
	Node    string `json:"node"`
	Route   string `json:"route"` // last known address of its log server
	Witness bool   `json:"witness,omitempty"`
}

// rank returns this node's place in the failover order: a lower rank tries to become the primary sooner. Brokers are
// ranked by name. The first two share rank 0, because one of them is often the primary that failed. If both are
// standbys, the first to append its epoch record wins.
func (md *metadata) rank() int {
	rank := -1
	for _, l := range md.Log {
		if !l.Witness && l.Node < md.Node {
			rank++
		}
	}
	return max(rank, 0)
}

// routes returns the addresses of all log servers.
func (md *metadata) routes() (routes []string) {
	for _, l := range md.Log {
		routes = append(routes, l.Route)
	}
	return routes
}

// metadataFile owns cluster.json. Readers never wait for the disk.
type metadataFile struct {
	dir     string
	mu      sync.Mutex // serializes updates
	current atomic.Pointer[metadata]
}

// openMetadata loads or creates the file and verifies that it belongs to this node.
func openMetadata(dir, cluster, node string) (*metadataFile, error) {
	f := &metadataFile{dir: dir}
	md, err := readMetadata(dir)
	switch {
	case err != nil:
		return nil, err
	case md == nil:
		md = &metadata{Version: metadataVersion, Cluster: cluster, Node: node, ID: rand.Text(), Generation: 1}
		err = f.write(md)
	case md.Cluster != cluster || md.Node != node:
		return nil, fmt.Errorf("data directory %s belongs to node %s of cluster %s, not node %s of cluster %s", dir, md.Node, md.Cluster, node, cluster)
	}
	f.current.Store(md)
	return f, err
}

// readMetadata returns nil if dir has no metadata file.
func readMetadata(dir string) (*metadata, error) {
	path := filepath.Join(dir, metadataName)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var md metadata
	if err := json.Unmarshal(b, &md); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if md.Version > metadataVersion {
		return nil, fmt.Errorf("%s has format version %d; this binary supports up to %d", path, md.Version, metadataVersion)
	}
	return &md, nil
}

// get returns the current metadata, which the caller must not modify.
func (f *metadataFile) get() *metadata { return f.current.Load() }

// update edits a shallow copy and saves it. The edit takes effect in memory even if saving fails.
func (f *metadataFile) update(edit func(*metadata)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	md := *f.get()
	edit(&md)
	f.current.Store(&md)
	return f.write(&md)
}

// write replaces the file atomically and durably.
func (f *metadataFile) write(md *metadata) error {
	b, err := json.Marshal(md, jsontext.WithIndent("  "))
	if err != nil {
		return err
	}
	path := filepath.Join(f.dir, metadataName)
	file, err := os.OpenFile(path+stagingSuffix, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(append(b, '\n'))
	if err = errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	if err := os.Rename(path+stagingSuffix, path); err != nil {
		return err
	}
	dir, err := os.Open(f.dir)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// CheckStandalone returns an error if dir belongs to a cluster node. A standalone node would overlook that
// data and start empty.
func CheckStandalone(dir string) error {
	md, err := readMetadata(dir)
	if md != nil {
		return fmt.Errorf("data directory %s belongs to node %s of cluster %s; set cluster.node (--node), "+
			"or start from a copy of a backup ('broker backup create')", dir, md.Node, md.Cluster)
	}
	return err
}
