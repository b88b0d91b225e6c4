// Package blockdev mounts a real file system on a slow block device, for tests and benchmarks. Unlike package slowdisk,
// which delays system calls, it includes the waits of the kernel and slows down every kind of write. It needs Linux, root,
// FUSE and a loop device.
//
// The device is a loop device over a FUSE file whose contents are in memory. A child process serves that file, so that
// the caller's load does not change the latency, and so that it can clean up even if the caller is killed. The child runs
// the caller's executable, whose main or TestMain must therefore call [Main] first.
package blockdev

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"time"
)

// Kind says how a device handles concurrent requests.
type Kind string

// The kinds of devices.
const (
	// Cloud is like a network volume: 32 requests can overlap, and there is no cache to flush.
	Cloud Kind = "cloud"
	// Serial is like an SD card or a hard disk: one request at a time, and a flush takes as long as a write.
	Serial Kind = "serial"
)

// Config describes a device.
type Config struct {
	Kind       Kind          `json:"kind"`
	Latency    time.Duration `json:"latency_ns"`  // The time of each read and write, whatever its size.
	FileSystem string        `json:"file_system"` // "ext4" or "xfs". The default is ext4.
}

// Validate returns an error if a field is invalid.
func (c Config) Validate() error {
	if c.Kind != Cloud && c.Kind != Serial {
		return fmt.Errorf("invalid kind of disk %q: use cloud or serial", c.Kind)
	}
	if c.Latency < 0 {
		return fmt.Errorf("invalid disk latency %v: it must not be negative", c.Latency)
	}
	if fs := cmp.Or(c.FileSystem, "ext4"); fs != "ext4" && fs != "xfs" {
		return fmt.Errorf("invalid file system %q: use ext4 or xfs", fs)
	}
	return nil
}

// Available returns an error if this process cannot create devices.
func Available() error {
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		return errors.New("a slow block device needs root on Linux")
	}
	for _, path := range []string{"/dev/fuse", "/dev/loop-control"} {
		if _, err := os.Stat(path); err != nil {
			return fmt.Errorf("a slow block device needs FUSE and loop devices: %w", err)
		}
	}
	return nil
}

// serverFlag makes Main serve a device. A program that does not call Main rejects it as an unknown flag.
const serverFlag = "--serve-block-device"

// Main serves a device and exits if [Mount] started this process. Otherwise it returns at once.
func Main() {
	if len(os.Args) != 2 || os.Args[1] != serverFlag {
		return
	}
	if err := serve(os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "block device:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// A request goes to the child process, which responds with the text of an error, or an empty string.
type request struct {
	Operation string
	Dir       string
	Config    Config
}

const (
	opMount      = "mount"
	opSetLatency = "set the latency"
)

// Device is a mounted device. It is safe for concurrent use.
type Device struct {
	mu        sync.Mutex
	server    *exec.Cmd
	requests  io.WriteCloser
	responses *json.Decoder
}

// Mount creates a device of 8 GiB with an empty file system, and mounts it on the existing directory dir. The device takes
// as much memory as has been written to it. The caller must call Close.
func Mount(dir string, config Config) (*Device, error) {
	if err := errors.Join(config.Validate(), Available()); err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	d := &Device{server: exec.Command(self, serverFlag)}
	d.server.Stderr = os.Stderr
	if d.requests, err = d.server.StdinPipe(); err != nil {
		return nil, err
	}
	responses, err := d.server.StdoutPipe()
	if err != nil {
		return nil, err
	}
	d.responses = json.NewDecoder(responses)
	if err := d.server.Start(); err != nil {
		return nil, err
	}
	if err := d.call(request{Operation: opMount, Dir: dir, Config: config}); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// SetLatency changes the latency of the requests that start from now on.
func (d *Device) SetLatency(latency time.Duration) error {
	return d.call(request{Operation: opSetLatency, Config: Config{Latency: latency}})
}

// Close unmounts the file system and discards the device. Stop the processes that use it first.
func (d *Device) Close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	_ = d.requests.Close() // The child cleans up at the end of its input.
	if err := d.server.Wait(); err != nil {
		return fmt.Errorf("remove the block device: %w", err)
	}
	return nil
}

func (d *Device) call(r request) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	var failure string
	err := json.NewEncoder(d.requests).Encode(r)
	if err == nil {
		err = d.responses.Decode(&failure)
	}
	if err != nil {
		return fmt.Errorf("block device: %s: no response from the process that runs blockdev.Main: %w", r.Operation, err)
	}
	if failure != "" {
		return fmt.Errorf("block device: %s: %s", r.Operation, failure)
	}
	return nil
}
