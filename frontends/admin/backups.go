package admin

import (
	"errors"
	"net/http"
	"time"
)

// What Backups answer with, besides the errors of core.
var (
	ErrBackupExists = errors.New("there is a backup of that name")
	ErrNoBackup     = errors.New("there is no such backup")
)

// errNoStore answers for a node that has nothing to back up.
var errNoStore = errors.New("this node stores no messages on disk")

// maxBackup is how long a backup may take: a flush, links, and a copy of the log.
const maxBackup = 10 * time.Minute

// Backups are copies of what this node stores. The methods may be called from any
// goroutine.
type Backups interface {
	// Create makes a copy of the state as it is now, with all that was acknowledged.
	Create(name string) (Backup, error)
	// List returns them by name.
	List() ([]Backup, error)
	Delete(name string) error
}

// Backup is a copy of the state of the node. A broker that stands alone can be started on
// a copy of it.
type Backup struct {
	Name      string    `json:"name"`
	Path      string    `json:"path"` // on the machine of the node
	CreatedAt time.Time `json:"created_at"`
	Bytes     int64     `json:"bytes"` // of all files, those too that the node has as well
}

// BackupRequest asks for a backup.
type BackupRequest struct {
	Name string `json:"name"`
}

// BackupList has all backups of a node.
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
		err = extendDeadlines(w, maxBackup)
	}
	if err != nil {
		return 0, nil, err
	}
	made, err := s.options.Backups.Create(req.Name)
	return http.StatusCreated, made, err
}

func (s *Server) deleteBackup(w http.ResponseWriter, r *http.Request) (int, any, error) {
	if s.options.Backups == nil {
		return 0, nil, errNoStore
	}
	if err := extendDeadlines(w, maxBackup); err != nil {
		return 0, nil, err
	}
	return http.StatusNoContent, nil, s.options.Backups.Delete(r.PathValue("backup"))
}
