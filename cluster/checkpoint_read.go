package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
)

// Errors of ReadCheckpoint and its callback.
var (
	ErrNoCheckpoint  = errors.New("the log has no checkpoint")
	ErrBadCheckpoint = errors.New("the checkpoint is damaged or incomplete")
)

// ReadCheckpoint calls restore with the contents of the oldest checkpoint among the records from first to last. If restore
// returns an error that wraps ErrBadCheckpoint, ReadCheckpoint continues with the next checkpoint.
//
// A failover can leave a checkpoint unfinished or with gaps, so restore must verify a checksum of the whole. It must also
// check that the log still has the records after the checkpoint's position.
//
// The error is ErrNoCheckpoint if no checkpoint begins in the range. It wraps ErrBadCheckpoint if none is usable, or if a
// record is damaged. Otherwise it comes from the log or from restore.
func ReadCheckpoint(ctx context.Context, log Log, first, last uint64, restore func(io.Reader) error) error {
	var readErr error
	next, stop := iter.Pull(func(yield func([]byte) bool) {
		readErr = log.Read(ctx, first, last, func(e Entry) error {
			r, err := DecodeRecord(e.Data)
			switch {
			case errors.Is(err, ErrMalformed):
				return fmt.Errorf("%w: record %d: %w", ErrBadCheckpoint, e.Seq, err)
			case err == nil && r.Kind == KindCheckpoint && !yield(r.Body):
				return io.EOF // the caller has returned
			}
			return err
		})
	})
	defer stop()
	r := &checkpointReader{next: next}
	err := ErrNoCheckpoint
	for r.seek() {
		if err = restore(r); !errors.Is(err, ErrBadCheckpoint) {
			break
		}
	}
	if err != nil && readErr != nil {
		return readErr // to restore, it looked like the end of the checkpoint
	}
	return err
}

// checkpointReader joins the records of one checkpoint at a time.
type checkpointReader struct {
	next   func() (body []byte, ok bool) // returns the next record of KindCheckpoint
	flags  byte                          // of the current record; partFirst stays set until seek returns that record
	unread []byte                        // what is left of the current record
}

func (r *checkpointReader) advance() bool {
	body, ok := r.next()
	if ok {
		r.flags = body[0]
		r.unread = body[1:]
	}
	return ok
}

// seek moves to the start of the next checkpoint, and reports whether there is one.
func (r *checkpointReader) seek() bool {
	for r.flags&partFirst == 0 {
		if !r.advance() {
			return false
		}
	}
	r.flags &^= partFirst
	return true
}

// Read implements io.Reader. A checkpoint ends with its last record, with the start of another one, or with the log.
func (r *checkpointReader) Read(b []byte) (int, error) {
	for len(r.unread) == 0 {
		if r.flags != 0 || !r.advance() {
			return 0, io.EOF
		}
	}
	if r.flags&partFirst != 0 {
		return 0, io.EOF
	}
	n := copy(b, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}
