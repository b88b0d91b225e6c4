package relay

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/internal/tcpinfo"
	"github.com/leasemq/broker/internal/wait"
)

// A frontend can ask how much output a relayed client has room for, so that none piles up in the relay. The nodes exchange
// that in TLS records of their own, between the client's data:
//
//	primary to standby:  MARKER         asks for reports
//	standby to primary:  MARKER OFFSET  the client has room for the output up to this offset (8 bytes, big-endian)
//
// The standby chooses the marker at random, and clients never see it, so their data cannot contain it. The receiver
// recognizes these records because a tls.Conn returns at most one record per read.
const (
	markerBytes = 16
	reportBytes = markerBytes + 8
)

// unknownRoom is reported if the standby's kernel cannot tell. It is enough to keep a fast link busy.
const unknownRoom = 256 << 10

// roomReporter is the standby's side of the exchange.
type roomReporter struct {
	marker   [markerBytes]byte
	written  atomic.Int64  // bytes written to the client
	progress chan struct{} // signals a write; nil until the primary asks for reports
	running  sync.WaitGroup
}

// start reports the client's room on the link until stop is called or the link fails.
func (r *roomReporter) start(client net.Conn, link io.Writer) {
	if r.progress != nil {
		return
	}
	r.progress = make(chan struct{}, 1)
	r.running.Go(func() {
		for {
			offset, ok := r.awaitRoom(client)
			if !ok {
				return
			}
			if _, err := link.Write(binary.BigEndian.AppendUint64(r.marker[:], uint64(offset))); err != nil {
				return
			}
			if _, ok := <-r.progress; !ok {
				return
			}
		}
	})
}

// awaitRoom waits until the client has room, and returns the offset at which that room ends. It returns false after stop.
func (r *roomReporter) awaitRoom(client net.Conn) (offset int64, ok bool) {
	for since := time.Now(); ; {
		written := r.written.Load() // first, so that a concurrent write can only make the result too low
		tcp, known := tcpinfo.Read(client)
		if !known {
			return written + unknownRoom, true
		}
		if tcp.Room() > 0 {
			return written + tcp.Room(), true
		}
		select {
		case <-time.After(tcpinfo.Pause(since)):
		case _, ok := <-r.progress:
			if !ok {
				return 0, false
			}
		}
	}
}

// wrote records that n more bytes have been written to the client.
func (r *roomReporter) wrote(n int) {
	r.written.Add(int64(n))
	if r.progress != nil {
		wait.Signal(r.progress)
	}
}

// stop ends the reports, and waits for one that is being written.
func (r *roomReporter) stop() {
	if r.progress != nil {
		close(r.progress)
		r.running.Wait()
	}
}

// roomTracker is the primary's side of the exchange.
type roomTracker struct {
	marker  string // empty if the standby makes no reports
	wanted  atomic.Bool
	asked   atomic.Bool
	written atomic.Int64 // bytes written to the client
	offset  atomic.Int64 // from the latest report

	// A read of fewer than reportBytes could split a report, so it goes through this buffer.
	buffer [reportBytes]byte
	unread []byte
}

// room implements [socket.ClientRoom].
func (t *roomTracker) room() (bytes int64, ok bool) {
	if t.marker == "" {
		return 0, false
	}
	t.wanted.Store(true)
	if !t.asked.Load() {
		return 1, true // allows the write that asks for reports
	}
	return t.offset.Load() - t.written.Load(), true
}

// write writes b to the link, after the request for reports if that is due.
func (t *roomTracker) write(link io.Writer, b []byte) (int, error) {
	t.written.Add(int64(len(b)))
	if t.wanted.Load() && !t.asked.Swap(true) {
		if _, err := io.WriteString(link, t.marker); err != nil {
			return 0, err
		}
	}
	return link.Write(b)
}

// read reads the client's data from the link, and consumes the reports in between.
func (t *roomTracker) read(link io.Reader, b []byte) (int, error) {
	small := len(b) < reportBytes
	into := b
	if small {
		into = t.buffer[:]
	}
	for len(t.unread) == 0 {
		n, err := link.Read(into)
		isReport := t.marker != "" && n == reportBytes && bytes.HasPrefix(into, []byte(t.marker))
		switch {
		case isReport: // an error that comes with data is repeated by the next read
			t.offset.Store(int64(binary.BigEndian.Uint64(into[markerBytes:])))
		case small && n > 0:
			t.unread = into[:n]
		default:
			return n, err
		}
	}
	n := copy(b, t.unread)
	t.unread = t.unread[n:]
	return n, nil
}
