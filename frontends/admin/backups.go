package admin

import (
	"errors"
	"net/http"
	"time"
)

// Errors returned by [Backups], in addition to core errors.
var (
	ErrBackupExists = errors.New("backup already exists")
	ErrNoBackup     = errors.New("backup does not exist")
)

var errNoStore = errors.New("this node stores no messages on disk")

// backupTimeout is the time limit for creating a backup. It must be long enough to flush the store, hard-link its table
// files and copy its write-ahead log.
const backupTimeout = 10 * time.Minute

// Backups manages snapshots of the node's store. Its methods must be safe for concurrent use.
type Backups interface {
	// Create takes a snapshot that includes every acknowledged write.
	Create(name string) (Backup, error)
	// List returns the backups sorted by name.
	List() ([]Backup, error)
	Delete(name string) error
}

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

func (s *Server) listBackups(http.ResponseWriter, *http.Request) (int, any, error) {
	if s.options.Backups == nil {
		return 0, nil, errNoStore
	}
	list, err := s.options.Backups.List()
	return http.StatusOK, BackupList{Backups: list}, err
}

func (s *Server) createBackup(w http.ResponseWriter, r *http.Request) (int, any, error) {
	if s.options.Backups == nil {
		return 0, nil, errNoStore
	}
	var req BackupRequest
	b, err := readBody(r, maxSettingsBytes)
	if err == nil {
		err = decode(b, &req)
	}
	if err == nil {
		err = extendDeadlines(w, backupTimeout)
	}
	if err != nil {
		return 0, nil, err
	}
	auditResource(r, req.Name)
	backup, err := s.options.Backups.Create(req.Name)
	return http.StatusCreated, backup, err
}

func (s *Server) deleteBackup(w http.ResponseWriter, r *http.Request) (int, any, error) {
	if s.options.Backups == nil {
		return 0, nil, errNoStore
	}
	if err := extendDeadlines(w, backupTimeout); err != nil {
		return 0, nil, err
	}
	return http.StatusNoContent, nil, s.options.Backups.Delete(r.PathValue("backup"))
}
