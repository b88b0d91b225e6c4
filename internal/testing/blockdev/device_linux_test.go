package blockdev

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker/internal/testing/tier"
)

const blockBytes = 4096

func TestMain(m *testing.M) {
	Main()
	os.Exit(m.Run())
}

// mount returns a device and its directory. When the test ends, it checks that Close leaves no mount behind.
func mount(t testing.TB, config Config) (*Device, string) {
	t.Helper()
	if err := Available(); err != nil {
		tier.Unavailable(t, "%v", err)
	}
	dir := t.TempDir()
	d, err := Mount(dir, config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
		if mounts, err := os.ReadFile("/proc/self/mounts"); err != nil || bytes.Contains(mounts, []byte(dir)) {
			t.Errorf("error %v, or %s is still mounted", err, dir)
		}
	})
	return d, dir
}

// writeBlocks writes directly to one file from several goroutines, each to a block of its own.
func writeBlocks(t testing.TB, file string, writers, rounds int) {
	f, err := os.OpenFile(file, os.O_CREATE|os.O_WRONLY|unix.O_DIRECT|unix.O_DSYNC, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	block, err := unix.Mmap(-1, 0, blockBytes, unix.PROT_READ, unix.MAP_PRIVATE|unix.MAP_ANON) // Aligned for O_DIRECT.
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(block)
	var group sync.WaitGroup
	for i := range writers {
		group.Go(func() {
			for range rounds {
				if _, err := unix.Pwrite(int(f.Fd()), block, int64(i)*blockBytes); err != nil {
					t.Error(err)
				}
			}
		})
	}
	group.Wait()
}

// A lower bound on latency holds however busy the machine is.
func TestWritesWaitForTheDevice(t *testing.T) {
	tier.Integration(t)
	const latency, writers = 10 * time.Millisecond, 4
	for kind, want := range map[Kind]time.Duration{Cloud: latency, Serial: writers * latency} {
		d, dir := mount(t, Config{Kind: kind})
		file := filepath.Join(dir, "file")
		writeBlocks(t, file, writers, 1)
		if err := d.SetLatency(latency); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		writeBlocks(t, file, writers, 1)
		if took := time.Since(start); took < want {
			t.Errorf("%s: the writes took %v, want at least %v", kind, took, want)
		}
	}
}

func TestFailedMountReleasesTheDevice(t *testing.T) {
	tier.Integration(t)
	temporary := t.TempDir()
	t.Setenv("TMPDIR", temporary)
	_, err := Mount(filepath.Join(temporary, "missing"), Config{Kind: Cloud})
	if err == nil || strings.Contains(err.Error(), "remove the block device") {
		t.Errorf("got the error %v, want one from mounting only", err)
	}
	if files, _ := os.ReadDir(temporary); len(files) > 0 {
		t.Errorf("Mount left %v behind", files)
	}
}

// BenchmarkWrite shows how close the time of a write is to the latency of 1 ms, and whether writes overlap.
func BenchmarkWrite(b *testing.B) {
	for _, kind := range []Kind{Cloud, Serial} {
		for _, fileSystem := range []string{"ext4", "xfs"} {
			_, dir := mount(b, Config{Kind: kind, Latency: time.Millisecond, FileSystem: fileSystem})
			file := filepath.Join(dir, "file")
			writeBlocks(b, file, 16, 1)
			for _, writers := range []int{1, 4, 16} {
				b.Run(string(kind)+"/"+fileSystem+"/"+strconv.Itoa(writers), func(b *testing.B) {
					writeBlocks(b, file, writers, b.N)
				})
			}
		}
	}
}
