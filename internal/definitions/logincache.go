package definitions

import (
	"bytes"
	"errors"
	"io/fs"
	"log/slog"
	"os"

	"github.com/leasemq/broker/internal/fsync"
)

// loginCacheFile is the file in a cluster node's data directory that holds its loginCache.
const loginCacheFile = "definitions.cache"

// loginCache saves the records that decide who may use the admin API, so that a node that restarts without a quorum does
// not fall back to outdated files. The store cannot serve that purpose: a witness has none, and a standby's may lag.
//
// The file has one record per line, and a later line replaces an earlier one. Its records are never passed on, because the
// cluster may have been restored since. The first Open or Sync replaces them.
type loginCache struct {
	log     *slog.Logger
	path    string // empty until open is called
	spare   int    // how many bytes may be appended before the file is rewritten; 0 if it must be rewritten now
	failing bool   // the last save failed
}

// decidesLogins reports whether r belongs in the loginCache. Permissions hold the groups to which roles can refer, and the
// origin keeps a restarted node from taking another cluster's admins.
func (r *record) decidesLogins() bool {
	kind := r.Kind
	if kind == kindSeeded {
		kind = Kind(r.Name)
	}
	return kind == KindUser || kind == KindDisabled || kind == KindRole || kind == KindPermission || kind == kindOrigin
}

// open returns the saved records, oldest first.
func (c *loginCache) open(path string, keys *Keyring) (records []*record) {
	c.path = path
	saved, problem := os.ReadFile(path)
	for line := range bytes.Lines(saved) {
		if r, err := decodeRecord(bytes.Clone(bytes.TrimSpace(line)), keys); err == nil {
			records = append(records, r)
		} else {
			problem = errors.New("a line is damaged") // err could quote a hash
		}
	}
	if problem != nil && !errors.Is(problem, fs.ErrNotExist) {
		c.log.Warn("cannot read all cached admin logins", "file", path, "error", problem)
	}
	return records
}

// invalidate makes the next save drop the records that the table no longer has.
func (c *loginCache) invalidate() { c.spare = 0 }

// save adds records that the table has just installed. It only logs a failure, because a revocation must take effect on a
// full disk. The next call then tries again.
func (c *loginCache) save(batch []*record, all *table) {
	if c.path == "" {
		return
	}
	var err error
	if lines := loginLines(batch); len(lines) >= c.spare {
		lines = loginLines(all.selectRecords((*record).decidesLogins))
		c.spare, err = max(len(lines), chunkBytes), fsync.ReplaceFile(c.path, lines)
	} else if len(lines) > 0 {
		c.spare, err = c.spare-len(lines), appendFile(c.path, lines)
	}
	if err != nil {
		c.spare = 0
		if !c.failing {
			c.log.Warn("cannot cache the admin logins; a restart without a quorum would use older ones", "error", err)
		}
	}
	c.failing = err != nil
}

func loginLines(records []*record) (lines []byte) {
	for _, r := range records {
		if r.decidesLogins() {
			lines = append(append(lines, r.encoded...), '\n')
		}
	}
	return lines
}

func appendFile(path string, content []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Sync(), f.Close())
}
