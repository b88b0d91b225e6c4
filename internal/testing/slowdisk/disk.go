// Package slowdisk delays the fsync calls of child processes, for tests and benchmarks.
package slowdisk

import (
	"math"
	"os/exec"
	"sync/atomic"
	"time"
)

// Hung is the delay of a disk whose calls do not return.
const Hung = time.Duration(math.MaxInt64)

// Disk delays each fsync and fdatasync call of the processes that it starts. The zero value adds no delay. A Disk is safe
// for concurrent use.
type Disk struct{ delay atomic.Int64 }

// SetDelay changes the delay, also for the calls that are already waiting.
func (d *Disk) SetDelay(delay time.Duration) { d.delay.Store(int64(delay)) }

// Start starts cmd. The delay applies to the new process and its children. Start requires Linux.
func (d *Disk) Start(cmd *exec.Cmd) error { return d.Run(cmd.Start) }

// Run calls start. The delay applies to every process that start creates in its own goroutine, and to the children of
// those processes. Run requires Linux.
func (d *Disk) Run(start func() error) error { return d.run(start) }
