package admin

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// Errors returned by [Backups], in addition to core errors.
var (
	ErrBackupExists = errors.New("backup already exists")
	ErrNoBackup     = errors.New("backup does not exist")
)

var errNoStore = errors.New("this node stores no messages on disk: it is a witness, or runs with --memory")

// backupTimeout is the time limit for creating a backup. It must be long enough to read a large store, and to rewrite
// the files that hold deleted data.
const backupTimeout = 2 * time.Hour

// Backups manages snapshots of the node's store. Its methods must be safe for concurrent use.
type Backups interface {
	// Create takes a snapshot that includes every acknowledged write.
	Create(name string) (adminapi.Backup, error)
	// List returns the backups sorted by name.
	List() ([]adminapi.Backup, error)
	Delete(name string) error
	// Download takes a temporary snapshot and writes it as an archive to the writer that begin returns. The arguments
	// of begin are the archive's length in bytes and an optional warning for the user.
	Download(ctx context.Context, begin func(size int64, warning string) io.Writer) error
}

func (s *Server) checkBackups() error {
	if s.options.Backups == nil {
		return errNoStore
	}
	return nil
}

func (s *Server) listBackups(http.ResponseWriter, *http.Request) (adminapi.BackupList, error) {
	if err := s.checkBackups(); err != nil {
		return adminapi.BackupList{}, err
	}
	list, err := s.options.Backups.List()
	return adminapi.BackupList{Backups: list}, err
}

func (s *Server) createBackup(
	w http.ResponseWriter, r *http.Request, req adminapi.BackupRequest,
) (adminapi.Backup, error) {
	if err := extendDeadlines(w, backupTimeout); err != nil {
		return adminapi.Backup{}, err
	}
	auditResource(r, req.Name)
	cond, err := parseCreation(r, "backup", req.Name)
	if err != nil {
		return adminapi.Backup{}, err
	}
	backup, err := s.options.Backups.Create(req.Name)
	if cond.given && errors.Is(err, ErrBackupExists) {
		err = cond.errExists()
	}
	return backup, err
}

func (s *Server) deleteBackup(w http.ResponseWriter, r *http.Request) (adminapi.None, error) {
	if err := s.checkBackups(); err != nil {
		return nil, err
	}
	if err := extendDeadlines(w, backupTimeout); err != nil {
		return nil, err
	}
	return nil, s.options.Backups.Delete(r.PathValue("backup"))
}

// downloadBackup streams an archive. A download has no time limit, but ends if the client stops reading.
func (s *Server) downloadBackup(w http.ResponseWriter, r *http.Request) {
	control := http.NewResponseController(w)
	err := checkNoBody(r)
	if s.options.Backups == nil {
		err = errNoStore
	} else if err == nil {
		err = errors.Join(control.SetReadDeadline(time.Time{}), control.SetWriteDeadline(time.Time{}))
	}
	// The archive holds every message, so the download ends if the user loses access.
	ctx, stop := s.access.watch(r.Context(), callerOf(r), adminapi.RoleAdmin)
	defer stop()
	began := false
	if err == nil {
		err = s.options.Backups.Download(ctx, func(size int64, warning string) io.Writer {
			w.Header().Set("Content-Type", "application/x-tar")
			w.Header().Set("Content-Length", strconv.FormatInt(size, 10))
			w.Header().Set("Cache-Control", "no-store")
			if warning != "" {
				w.Header().Set(adminapi.BackupWarningHeader, warning)
			}
			began = true
			return streamWriter{ctx, w}
		})
	}
	if err != nil && began {
		s.log.Warn("backup download failed", "error", err)
		panic(http.ErrAbortHandler) // drop the connection, because the status has been sent
	} else if err != nil {
		s.respond(w, r.WithContext(ctx), 0, nil, err)
	}
}

// streamWriter applies the server's write timeout to each write instead of the whole response.
type streamWriter struct {
	ctx context.Context
	w   http.ResponseWriter
}

func (s streamWriter) Write(b []byte) (int, error) {
	controller := http.NewResponseController(s.w)
	if err := errors.Join(context.Cause(s.ctx), controller.SetWriteDeadline(time.Now().Add(writeWait))); err != nil {
		return 0, err
	}
	return s.w.Write(b)
}
