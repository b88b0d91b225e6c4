package adminapi

import (
	"time"
)

// BackupWarningHeader is the response header that says why a downloaded backup may be incomplete.
const BackupWarningHeader = "Backup-Warning"

// Backup describes a snapshot of the node's data. A standalone broker can use a copy of the snapshot as its data
// directory, unless the snapshot is of a shard other than 0.
type Backup struct {
	Name      string    `json:"name"`
	Path      string    `json:"path"` // directory on the node's machine
	CreatedAt time.Time `json:"created_at"`
	Bytes     int64     `json:"bytes"`          // total file size, including hard links shared with the store
	Shard     int       `json:"shard,omitzero"` // the only shard that the backup can be restored into
}

// BackupRequest names a backup to create.
type BackupRequest struct {
	Name string `json:"name"`
}

// BackupList lists a node's backups.
type BackupList struct {
	Backups []Backup `json:"backups"`
}
