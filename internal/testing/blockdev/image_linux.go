package blockdev

import (
	"fmt"
	"io"
	"log"
	"os"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

const (
	imageName  = "image"
	imageNode  = fuse.FUSE_ROOT_ID + 1
	imageBytes = 8 << 30 // Enough for a backlog of a few gigabytes.
	cloudLanes = 32      // A typical queue depth of a network volume.
)

// image is a FUSE file system with one file, whose reads and writes take a fixed time.
type image struct {
	fuse.RawFileSystem

	data     *os.File
	lanes    chan struct{} // Holds a value for each request in progress.
	latency  atomic.Int64
	released chan struct{} // Closed when the kernel no longer uses the file system.
}

func mountImage(dir string, kind Kind) (*image, error) {
	fd, err := unix.MemfdCreate(imageName, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	lanes := 1
	if kind == Cloud {
		lanes = cloudLanes
	}
	m := &image{
		RawFileSystem: fuse.NewDefaultRawFileSystem(),
		data:          os.NewFile(uintptr(fd), imageName),
		lanes:         make(chan struct{}, lanes),
		released:      make(chan struct{}),
	}
	if err := m.data.Truncate(imageBytes); err != nil {
		return nil, err
	}
	server, err := fuse.NewServer(m, dir, &fuse.MountOptions{
		DirectMountStrict: true,
		ExtraCapabilities: fuse.CAP_ASYNC_DIO, // Otherwise the loop device waits for each request.
		MaxBackground:     4 * cloudLanes,
		MaxWrite:          1 << 20,
		Logger:            log.New(io.Discard, "", 0), // The library can report the release of the file as an error.
	})
	if err != nil {
		return nil, fmt.Errorf("mount a FUSE file system: %w", err)
	}
	go func() {
		defer close(m.released)
		server.Serve()
	}()
	return m, nil
}

// wait takes the time of one request.
func (m *image) wait() {
	m.lanes <- struct{}{}
	defer func() { <-m.lanes }()
	// Go's timers can be a millisecond late, so sleep in the kernel, and without the thread's default slack of 50 µs.
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0)
	for left := unix.NsecToTimespec(m.latency.Load()); left.Nano() > 0; {
		if unix.Nanosleep(&left, &left) != unix.EINTR {
			break
		}
	}
}

func (m *image) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	m.wait()
	n, err := m.data.ReadAt(buf, int64(in.Offset))
	return fuse.ReadResultData(buf[:n]), fuse.ToStatus(err)
}

func (m *image) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	m.wait()
	n, err := m.data.WriteAt(data, int64(in.Offset))
	return uint32(n), fuse.ToStatus(err)
}

// Fsync handles a flush, which the kernel sends only to a serial device.
func (m *image) Fsync(<-chan struct{}, *fuse.FsyncIn) fuse.Status {
	m.wait()
	return fuse.OK
}

func (*image) Lookup(_ <-chan struct{}, _ *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if name != imageName {
		return fuse.ENOENT
	}
	out.NodeId = imageNode
	out.Attr = attributes(imageNode)
	return fuse.OK
}

func (*image) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	out.Attr = attributes(in.NodeId)
	out.SetTimeout(time.Hour)
	return fuse.OK
}

func attributes(node uint64) fuse.Attr {
	if node == imageNode {
		return fuse.Attr{Ino: node, Mode: fuse.S_IFREG | 0o600, Nlink: 1, Size: imageBytes}
	}
	return fuse.Attr{Ino: node, Mode: fuse.S_IFDIR | 0o700, Nlink: 2}
}
