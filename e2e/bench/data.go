package main

import (
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/leasemq/broker/internal/testing/blockdev"
)

// dataDir is a server's temporary directory, with the slow devices that are mounted in it.
type dataDir struct {
	path    string
	devices []*blockdev.Device
}

// newDataDir creates a directory, and sets o.data and o.diskDirs. With --disk, each node gets its own device. The nodes
// are named by their subdirectories, which need not be given for LeaseMQ or a single server.
func newDataDir(o *options, nodes ...string) (*dataDir, error) {
	path, err := os.MkdirTemp("", "broker-bench-")
	if err != nil {
		return nil, err
	}
	d := &dataDir{path: path}
	o.data = path
	o.diskDirs = []string{path}
	if o.Disk.Kind == "" {
		return d, nil
	}
	if o.Cluster {
		nodes = []string{"a", "b", "w"} // As in "broker cluster demo".
	} else if len(nodes) == 0 {
		nodes = []string{"."}
	}
	o.diskDirs = nil
	for _, node := range nodes {
		dir := filepath.Join(path, node)
		if err := d.mount(dir, o.Disk); err != nil {
			return nil, errors.Join(err, d.remove())
		}
		o.diskDirs = append(o.diskDirs, dir)
	}
	return d, nil
}

func (d *dataDir) mount(dir string, config blockdev.Config) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	device, err := blockdev.Mount(dir, config)
	if err != nil {
		return err
	}
	d.devices = append(d.devices, device)
	return nil
}

func (d *dataDir) setLatency(latency time.Duration) (err error) {
	for _, device := range d.devices {
		err = errors.Join(err, device.SetLatency(latency))
	}
	return err
}

// remove deletes the directory and its devices. The server must have stopped.
func (d *dataDir) remove() (err error) {
	for _, device := range d.devices {
		err = errors.Join(err, device.Close())
	}
	return errors.Join(err, os.RemoveAll(d.path))
}
