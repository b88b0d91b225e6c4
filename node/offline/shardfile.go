package offline

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/fsync"
)

// shardFile names the file that records which shard a copy of a store came from. It holds the shard's number.
//
// A backup or salvaged store has the file unless it came from shard 0 or a standalone broker. A directory that was
// restored for a cluster node always has it.
const shardFile = "SHARD"

// ReadShardFile returns the shard that dir records. Without the file, it returns shard 0 and false.
func ReadShardFile(dir string) (shard int, found bool, err error) {
	path := filepath.Join(dir, shardFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return core.HomeShard, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	n, err := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 16)
	if err != nil {
		return 0, false, fmt.Errorf("%s is damaged: it must contain the number of the shard that the data came from",
			path)
	}
	return int(n), true, nil
}

// WriteShardFile records that the copy of a store in dir came from the given shard.
func WriteShardFile(dir string, shard int) error {
	return writeLine(dir, shardFile, shard)
}

// writeLine durably creates a file that holds one value as text.
func writeLine(dir, name string, value any) error {
	f, err := os.Create(filepath.Join(dir, name))
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(f, value)
	return errors.Join(err, f.Sync(), f.Close(), fsync.Dir(dir))
}

// CheckShardFile returns an error if dir holds a copy of another shard's data. Messages on the wrong shard would be
// unreachable, and only shard 0 has the catalog of queues.
func CheckShardFile(dir string, shard int) error {
	recorded, found, err := ReadShardFile(dir)
	if found && recorded != shard {
		return fmt.Errorf("data directory %s holds data of shard %d, "+
			"so only a cluster node with cluster.shard (--shard) %[2]d "+
			"can use it; see 'broker restore --help'", dir, recorded)
	}
	return err
}

// shardOfStore returns the shard of a directory that withStoppedStore accepts.
func shardOfStore(dir string) (int, error) {
	shard, found, err := ReadShardFile(dir)
	if found || err != nil {
		return shard, err
	}
	return replica.ShardOf(dir), nil
}
