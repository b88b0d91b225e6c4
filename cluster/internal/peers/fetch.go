package peers

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster/internal/transfer"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/wait"
)

// Limits and timeouts of Fetch.
const (
	fetchWindow    = 4 // how many chunks may be requested ahead of the one being written
	fetchTries     = 4 // attempts per chunk
	minChunkBytes  = 16 << 10
	chunkWaits     = 3 // timeout of a chunk, in request timeouts; it waits behind the other chunks in flight
	fetchRetry     = 100 * time.Millisecond
	checkpointWait = 5 * time.Minute // timeout for creating the checkpoint
	sumWait        = 15 * time.Second
	releaseWait    = 2 * time.Second
	partSuffix     = ".part"  // marks an incomplete download directory
	diskReserve    = 64 << 20 // disk space that must remain free after the download
)

// Fetch downloads a checkpoint from a node into dir, which must not exist. It returns the checkpoint's log position.
// The optional progress callback runs as data arrives.
//
// The download goes to dir + ".part", and becomes dir only once it is complete and on stable storage. Fetch removes a
// partial download on error. After a crash, the next Fetch removes it.
//
// The error wraps ErrNoNode if the node does not respond, ErrBusy if it is serving too many checkpoints,
// change.ErrDiskFull if it has no space to create one, and ErrNoRoom if the checkpoint does not fit on the local disk.
func (p *Peers) Fetch(
	ctx context.Context, node, dir string, progress func(done, total int64),
) (at change.LogPosition, err error) {
	dir = filepath.Clean(dir)
	if _, err := os.Lstat(dir); !errors.Is(err, os.ErrNotExist) {
		return at, errors.Join(err, fmt.Errorf("fetch checkpoint into %s: %w", dir, os.ErrExist))
	}
	part := dir + partSuffix
	if err = os.RemoveAll(part); err == nil {
		err = os.MkdirAll(part, 0o700)
	}
	if err != nil {
		return at, fmt.Errorf("fetch checkpoint: %w", err)
	}
	f := &fetch{
		peers:    p,
		node:     node,
		dir:      part,
		progress: progress,
		chunk:    transfer.Window{Min: minChunkBytes, Max: maxChunkBytes},
	}
	if at, err = f.run(ctx); err == nil {
		err = fsync.Dir(part)
	}
	if err == nil {
		err = move(part, dir)
	}
	if err != nil {
		err = fmt.Errorf("fetch checkpoint of node %s: %w", node, err)
		return change.LogPosition{}, errors.Join(err, os.RemoveAll(part), os.RemoveAll(dir))
	}
	return at, nil
}

// fetch is the state of one checkpoint download.
type fetch struct {
	peers    *Peers
	node     string
	dir      string
	progress func(done, total int64)

	id          string
	list        []fileInfo
	done, total int64

	mu    sync.Mutex
	chunk transfer.Window // bytes per request; the log's records share the network and wait behind the chunks
}

func (f *fetch) chunkBytes() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return int64(f.chunk.Size())
}

// chunkRequest is a pending request for a part of a file or for its hash.
type chunkRequest struct {
	file   string
	offset int64
	bytes  int // length of the chunk, or 0 to request the file's hash
	got    chan response
}

type response struct {
	data []byte
	err  error
}

func (f *fetch) run(ctx context.Context) (at change.LogPosition, err error) {
	at, err = f.begin(ctx)
	if f.id != "" {
		defer f.release()
	}
	if err != nil {
		return at, err
	}
	// Cancel and wait for all requests before returning.
	ctx, cancel := context.WithCancel(ctx)
	var asking sync.WaitGroup
	defer crash.Wait(&asking)
	defer cancel()
	chunks := make(chan *chunkRequest, fetchWindow)
	asking.Go(func() { f.requestChunks(ctx, &asking, chunks) })
	for i := range f.list {
		if err := f.write(ctx, &f.list[i], chunks); err != nil {
			return at, fmt.Errorf("%s: %w", f.list[i].Name, err)
		}
	}
	return at, nil
}

// begin requests a checkpoint and retrieves its file list.
func (f *fetch) begin(ctx context.Context) (at change.LogPosition, err error) {
	data, err := f.peers.call(ctx, f.node, &request{Op: opCheckpoint}, checkpointWait)
	if err != nil {
		return at, err
	}
	var a checkpointResponse
	if err := json.Unmarshal(data, &a); err != nil {
		return at, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	if isWord(a.ID, maxNameBytes) {
		f.id = a.ID
	}
	if f.id == "" || a.Files < 1 || a.Files > maxFiles || a.Bytes < 0 {
		return at, fmt.Errorf("%w: invalid checkpoint description (ID %.50q, %d files, %d bytes)",
			ErrMalformed, a.ID, a.Files, a.Bytes)
	}
	f.total = a.Bytes
	if free, err := f.peers.free(f.dir); err == nil && free < uint64(a.Bytes)+diskReserve {
		return at, fmt.Errorf("%w: the snapshot needs %d MiB, and %d MiB are free", ErrNoRoom, a.Bytes>>20, free>>20)
	}
	if at, err = a.At.decode(); err != nil {
		return at, err
	}
	names := map[string]bool{}
	left := a.Bytes
	for len(f.list) < a.Files {
		page, err := f.page(ctx)
		if err != nil {
			return at, err
		}
		for _, file := range page {
			if !isFile(file.Name) || names[file.Name] || file.Bytes < 0 || file.Bytes > left {
				return at, fmt.Errorf("%w: invalid or duplicate file list entry %.100q (%d bytes)",
					ErrMalformed, file.Name, file.Bytes)
			}
			names[file.Name] = true
			left -= file.Bytes
		}
		f.list = append(f.list, page...)
	}
	if len(f.list) > a.Files || left != 0 {
		return at, fmt.Errorf("%w: the file list does not match the checkpoint's description (%d files listed, "+
			"%d bytes unaccounted for)",
			ErrMalformed, len(f.list), left)
	}
	return at, nil
}

// page requests the next page of the file list.
func (f *fetch) page(ctx context.Context) ([]fileInfo, error) {
	data, err := f.retry(ctx, &request{Op: opFiles, From: len(f.list)}, f.peers.o.Wait)
	if err != nil {
		return nil, err
	}
	var page []fileInfo
	if err := json.Unmarshal(data, &page); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	if len(page) == 0 || len(page) > maxFilesPage {
		return nil, fmt.Errorf("%w: file list page has an invalid length of %d", ErrMalformed, len(page))
	}
	return page, nil
}

// release tells the source node to delete the checkpoint, even if the caller's context has ended. Errors are ignored,
// because the source node eventually deletes an unused checkpoint anyway.
func (f *fetch) release() {
	ctx, cancel := context.WithTimeout(context.Background(), releaseWait)
	defer cancel()
	_, _ = f.retry(ctx, &request{Op: opRelease}, releaseWait)
}

// retry sends a request, and retries with backoff if the node is busy or does not respond.
func (f *fetch) retry(ctx context.Context, r *request, timeout time.Duration) ([]byte, error) {
	r.Checkpoint = f.id
	for n := 1; ; n++ {
		ask := *r
		data, err := f.peers.call(ctx, f.node, &ask, timeout)
		transient := errors.Is(err, ErrNoNode) || errors.Is(err, ErrBusy)
		if !transient || n == fetchTries {
			return data, err
		}
		if err := wait.Sleep(ctx, fetchRetry<<n); err != nil {
			return nil, err
		}
	}
}

// requestChunks requests all chunks in order. It stays at most fetchWindow chunks ahead of the one being written to
// disk.
func (f *fetch) requestChunks(ctx context.Context, asking *sync.WaitGroup, chunks chan<- *chunkRequest) {
	one := func(p *chunkRequest, r *request, wait time.Duration) bool {
		select {
		case chunks <- p:
		case <-ctx.Done():
			return false
		}
		asking.Go(func() {
			began := time.Now()
			data, err := f.retry(ctx, r, wait)
			if p.bytes > 0 {
				f.mu.Lock()
				f.chunk.Observe(p.bytes, time.Since(began))
				f.mu.Unlock()
			}
			p.got <- response{data, err}
		})
		return true
	}
	for i := range f.list {
		file := &f.list[i]
		for offset := int64(0); offset < file.Bytes; {
			n := int(min(f.chunkBytes(), file.Bytes-offset))
			p := &chunkRequest{file: file.Name, offset: offset, bytes: n, got: make(chan response, 1)}
			if !one(p, &request{Op: opChunk, File: file.Name, Offset: offset, Bytes: n}, chunkWaits*f.peers.o.Wait) {
				return
			}
			offset += int64(n)
		}
		p := &chunkRequest{file: file.Name, offset: file.Bytes, got: make(chan response, 1)}
		if !one(p, &request{Op: opSum, File: file.Name}, sumWait) {
			return
		}
	}
}

// write writes one file as its chunks arrive and verifies its hash.
func (f *fetch) write(ctx context.Context, file *fileInfo, chunks <-chan *chunkRequest) (err error) {
	w, err := os.OpenFile(filepath.Join(f.dir, file.Name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, w.Close()) }()
	h := sha256.New()
	for {
		var p *chunkRequest
		select {
		case p = <-chunks:
		case <-ctx.Done():
			return ctx.Err()
		}
		var a response
		select {
		case a = <-p.got:
		case <-ctx.Done():
			return ctx.Err()
		}
		if a.err != nil {
			return a.err
		}
		if p.bytes == 0 {
			if err := checkSum(a.data, h.Sum(nil)); err != nil {
				return err
			}
			return w.Sync()
		}
		if len(a.data) != p.bytes {
			return fmt.Errorf("%w: received %d bytes at offset %d, want %d bytes",
				ErrMalformed, len(a.data), p.offset, p.bytes)
		}
		if _, err := w.Write(a.data); err != nil {
			return err
		}
		h.Write(a.data)
		f.done += int64(p.bytes)
		if f.progress != nil {
			f.progress(f.done, f.total)
		}
	}
}

// checkSum compares the hash of the written file with the one in the node's response.
func checkSum(data, written []byte) error {
	var a sumResponse
	if err := json.Unmarshal(data, &a); err != nil {
		return fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	sum, err := decodeSum(a.SHA256)
	if err != nil {
		return err
	}
	if !bytes.Equal(sum[:], written) {
		return fmt.Errorf("checksum mismatch in the downloaded file: %w", change.ErrCorrupt)
	}
	return nil
}
