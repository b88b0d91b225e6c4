package node

import (
	"context"
	"crypto/sha256"
	"encoding/json/v2"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/node/offline"
)

const (
	declaredVersionRecord = "config/queues" // the stored record of the version that was applied last
	// declaredVersionFile holds the node's own version. No backup has it, so its absence also reveals a restore.
	declaredVersionFile = "declared.json"
)

const textOutdated = "another node has applied newer queues, bindings and SNS topics: " +
	"update this node's configuration and reload"

// declaredVersion identifies a version of the declarations.
type declaredVersion struct {
	Digest   string `json:"digest"`           // of the queues and bindings
	Plugins  string `json:"plugins,omitzero"` // the digest of what plugins declare; 0.2.0 stored none
	LoadedAt int64  `json:"loaded_at"`        // when a node found that its declarations had changed, in Unix milliseconds
}

func digestOf(entries []string) string {
	slices.Sort(entries)
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, entries)))
}

func (v declaredVersion) sameContent(other declaredVersion) bool {
	samePlugins := v.Plugins == other.Plugins || v.Plugins == "" || other.Plugins == ""
	return v.Digest == other.Digest && samePlugins
}

// ownVersion is the content of declaredVersionFile.
type ownVersion struct {
	declaredVersion
	// Restored is set from a restore until the node has applied its declarations.
	Restored bool `json:"restored,omitzero"`
	// Joined is set from when the node joins others without data of its own until its declarations are edited.
	Joined bool `json:"joined,omitzero"`
}

// versionState decides whether a node's declarations are the newest, and whether they are known to be meant for the store.
// It is guarded by declaredState.applying once a term can start.
type versionState struct {
	own     ownVersion
	dir     string // the data directory; empty until open, and if there is none
	compete bool   // other nodes apply their declarations to the same store
	force   bool   // the next claim succeeds, whichever version is stored
}

// set replaces the node's version, unless the content is the same. It reports whether it did.
func (v *versionState) set(next declaredVersion, log *slog.Logger) bool {
	if v.own.sameContent(next) {
		return false
	}
	v.own.declaredVersion = next
	v.own.Joined = false
	v.save(log)
	return true
}

// open gives unchanged declarations the age that they had before the node was restarted. Call it once the node has locked
// its data directory.
func (v *versionState) open(c configs.Config, log *slog.Logger) {
	if c.Storage.InMemory {
		return
	}
	v.dir = c.Storage.Dir
	v.compete = c.Clustered() || c.Storage.Shared
	var saved ownVersion
	b, _ := os.ReadFile(filepath.Join(v.dir, declaredVersionFile))
	switch err := json.Unmarshal(b, &saved); {
	case err != nil: // without the file, the declarations count as new
		v.own.Restored = !c.Clustered() || offline.WasRestored(v.dir)
		// A single broker on a database joins nobody, and an empty directory is how it is normally deployed.
		v.own.Joined = v.own.Joined || len(c.Cluster.Join) > 0
	case c.Clustered() && saved.sameContent(v.own.declaredVersion):
		v.own.LoadedAt = saved.LoadedAt
		v.own.Restored = saved.Restored
		v.own.Joined = saved.Joined
	default:
		v.own.Restored = saved.Restored
	}
	if v.own != saved {
		v.save(log)
	}
}

// ageByFile dates the declarations of a broker that waits for a shared directory. It has no directory of its own in which to
// keep their age, so it takes that of its configuration file.
func (v *versionState) ageByFile(c configs.Config) {
	if info, err := os.Stat(c.Path()); err == nil {
		v.own.LoadedAt = min(v.own.LoadedAt, info.ModTime().UnixMilli())
	}
}

// save only logs a failure, because a node must be able to start on a full disk.
func (v *versionState) save(log *slog.Logger) {
	if v.dir == "" {
		return
	}
	b, err := json.Marshal(v.own)
	if err = errors.Join(err, fsync.ReplaceFile(filepath.Join(v.dir, declaredVersionFile), b)); err != nil {
		log.Warn("cannot save the version of the declarations", "error", err)
	}
}

// doubtful reports whether the declarations may have been written for another store, or another state of it.
func (v *versionState) doubtful() bool { return v.own.Restored || v.own.Joined }

// applied notes that the store now lists what the declarations lack.
func (v *versionState) applied(log *slog.Logger) {
	if v.own.Restored {
		v.own.Restored = false
		v.save(log)
	}
}

// outdated reports whether another node has applied newer declarations, and returns the stored version.
func (v *versionState) outdated(ctx context.Context, c *core.Client) (stored declaredVersion, _ bool, _ error) {
	if !v.compete {
		return stored, false, nil
	}
	b, err := c.Record(ctx, declaredVersionRecord)
	_ = json.Unmarshal(b, &stored) // a missing record counts as the oldest version
	return stored, stored.LoadedAt > v.own.LoadedAt && !stored.sameContent(v.own.declaredVersion), err
}

// claim records that this node's declarations apply. It returns false if newer ones have been applied, so that a node with
// an outdated file does not bring back old settings. A rollback counts as newer, because it changes the node's
// declarations. If a reload has just edited them, they always win, so that a wrong clock cannot block a change.
func (v *versionState) claim(ctx context.Context, c *core.Client, empty bool, o occasion) (bool, error) {
	stored, outdated, err := v.outdated(ctx, c)
	wins := !outdated || o.edited || v.force
	if err != nil || !wins {
		return false, err
	}
	v.force = false
	own := v.own.declaredVersion
	alreadyClaimed := stored.Digest == own.Digest && stored.Plugins == own.Plugins && stored.LoadedAt >= own.LoadedAt
	// A node that lacks its file must not make the files of the others outdated.
	saysNothing := empty && (stored.Digest == "" || !o.confirmed)
	if !v.compete || alreadyClaimed || saysNothing {
		return true, nil
	}
	own.LoadedAt = max(own.LoadedAt, stored.LoadedAt+1)
	b, err := json.Marshal(own)
	tx := c.Begin()
	if err = errors.Join(err, tx.PutRecord(declaredVersionRecord, b)); err == nil {
		_, err = tx.Commit(ctx)
	}
	return true, err
}
