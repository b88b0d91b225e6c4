package budget

import (
	"context"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

// LimitFiles limits the file descriptors of the accounts from [Pool.Admit]; 0 means no limit. Beyond the limit, the pool
// evicts pending accounts as it does for memory. If no other account is pending, it evicts the new one.
func (p *Pool) LimitFiles(n int) { p.maxFiles.Store(int64(n)) }

// AddFile counts one more file descriptor until the account is closed. It does nothing unless the account is pending.
func (a *Account) AddFile() {
	if a == nil {
		return
	}
	a.mu.Lock()
	if a.Pending() {
		a.files++
		a.pool.files.Add(1)
	}
	a.mu.Unlock()
	a.pool.trimFiles()
}

// AwaitFiles waits briefly while evicted connections that are still open keep the pool well above its limit on file
// descriptors. Call it between accepts if the disconnect functions do not close their sockets at once. The pool may be nil.
func (p *Pool) AwaitFiles(ctx context.Context) {
	if p == nil {
		return
	}
	limit := p.maxFiles.Load()
	const maxPolls = 100 // accepting must resume even if the sockets stay open
	for range maxPolls {
		over := limit > 0 && p.files.Load()+p.closingFiles.Load() > limit+limit/64
		if !over || !wait.For(ctx.Done(), time.Millisecond) {
			return
		}
	}
}

// evictFilesLocked counts the account's files as closing, so that trimFiles evicts no other account for them.
func (a *Account) evictFilesLocked() {
	a.pool.closingFiles.Add(int64(a.files))
	a.pool.files.Add(-int64(a.files))
	a.closingFiles = a.files
	a.files = 0
}

func (a *Account) releaseFilesLocked() {
	a.pool.files.Add(-int64(a.files))
	a.pool.closingFiles.Add(-int64(a.closingFiles))
	a.files = 0
	a.closingFiles = 0
}

// trimFiles evicts pending accounts until the file descriptors are within their limit.
func (p *Pool) trimFiles() {
	limit := p.maxFiles.Load()
	for limit > 0 && p.files.Load() > limit && p.addresses.EvictOne() {
		if p.filesWarning.Allow() {
			p.log.Warn("connection limit reached", "reason", "open_files", "limit", limit)
		}
	}
}
