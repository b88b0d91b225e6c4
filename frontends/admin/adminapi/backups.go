package adminapi

import (
	"time"
)

var ListBackups = Operation[None, BackupList]{
	Method: "GET", Path: "/api/v1/backups",
	Role: RoleMonitor, Action: "backup.list",
	ID: "listBackups", Tag: "backups",
	Summary: "List backups",
	Result:  "The backups, sorted by name.",
	Errors:  []int{409},
}

var CreateBackup = Operation[BackupRequest, Backup]{
	Method: "POST", Path: "/api/v1/backups",
	Role: RoleAdmin, Action: "backup.create",
	ID: "createBackup", Tag: "backups",
	Summary:     "Create a backup",
	Description: "The backup includes every acknowledged write. The request can take up to 10 minutes.",
	Parameters:  []Parameter{ifNew},
	Example:     `{"name": "monday"}`,
	Status:      201,
	Result:      "The new backup.",
	Errors:      []int{409},
}

var DownloadBackup = Operation[None, Raw]{
	Method: "POST", Path: "/api/v1/backups/download",
	Role: RoleAdmin, Action: "backup.download", Audit: AuditRead,
	ID: "downloadBackup", Tag: "backups",
	Summary: "Download a new backup as an archive",
	Description: "The node keeps no copy. A standby first catches up with the primary. If the node cannot reach a " +
		"primary, the response has a Backup-Warning header. The request has no time limit, but ends if " +
		"the client reads nothing for 90 seconds.",
	Errors: []int{409},
}

var DeleteBackup = Operation[None, None]{
	Method: "DELETE", Path: "/api/v1/backups/{backup}",
	Role: RoleAdmin, Action: "backup.delete",
	ID: "deleteBackup", Tag: "backups",
	Summary: "Delete a backup",
	Parameters: []Parameter{
		{Name: "backup", Description: "Name of the backup.", Example: "monday"},
	},
	Result: "The backup was deleted.",
	Errors: []int{404, 409},
}

// BackupWarningHeader is the response header that says why a downloaded backup may lack writes or contain erased
// messages.
const BackupWarningHeader = "Backup-Warning"

// Backup is a snapshot of the store. A standalone broker can use a copy as its data directory.
type Backup struct {
	Name      string    `json:"name"`
	Path      string    `json:"path"` // directory on the machine of the node
	CreatedAt time.Time `json:"created_at"`
	Bytes     int64     `json:"bytes"` // total file size in bytes, including hard links shared with the store
	// The only shard that the backup can be restored into. Absent for shard 0.
	Shard int `json:"shard,omitzero"`
	// Why the backup may lack writes or contain erased messages. Only in the response that creates it.
	Warning string `json:"warning,omitzero"`
}

// BackupRequest is a backup to create.
//
//openapi:request
type BackupRequest struct {
	Name string `json:"name" schema:"pattern: '^[A-Za-z0-9_-][A-Za-z0-9._-]*$', maxLength: 128"`
}

// BackupList holds the backups of a node.
type BackupList struct {
	Backups []Backup `json:"backups"`
}
