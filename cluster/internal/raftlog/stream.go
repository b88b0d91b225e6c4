package raftlog

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster/internal/transport"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// maxQueuedFrames is far more than Raft or a client has in flight. Their own limits bound the queued bytes.
	maxQueuedFrames = 8192
	writeBytes      = 64 << 10 // small frames are combined into writes of this size
)

var errUndecodable = errors.New("undecodable frame")

// logUndecodable logs the result of stream.run if the peer's frames are the cause. Other failures are routine.
func logUndecodable(log *slog.Logger, peer string, err error) {
	if errors.Is(err, errUndecodable) {
		log.Error("closing a log connection; check that both nodes run compatible versions", "peer", peer, "error", err)
	}
}

// stream exchanges frames over a connection. It never skips a frame: if it cannot keep up, it closes.
type stream struct {
	conn net.Conn
	in   *bufio.Reader
	// receiving is set when a part of a frame arrives, and cleared when the frame is complete.
	receiving atomic.Bool
	wake      chan struct{}

	mu    sync.Mutex
	queue []frame
}

func newStream(conn net.Conn) *stream {
	s := &stream{conn: conn, wake: make(chan struct{}, 1)}
	s.in = bufio.NewReader(s)
	return s
}

// Read implements io.Reader for s.in.
func (s *stream) Read(b []byte) (int, error) {
	n, err := s.conn.Read(b)
	s.receiving.Store(n > 0)
	return n, err
}

func (s *stream) close() { _ = s.conn.Close() }

// revoked reports whether the transport has closed the connection, perhaps because its node has been replaced.
func (s *stream) revoked() bool {
	c, ok := s.conn.(*transport.Conn)
	return ok && c.Closed()
}

// send queues a frame, whose contents must not change afterward. It does not block.
func (s *stream) send(f frame) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) >= maxQueuedFrames {
		s.close()
		return
	}
	s.queue = append(s.queue, f)
	wait.Signal(s.wake)
}

// run sends and receives until the connection fails, and then closes it and returns why reading has ended. It passes frames
// that have arrived together to handle in one call.
func (s *stream) run(handle func([]frame)) error {
	done := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() { s.writeLoop(done) })
	defer crash.Wait(&writer)
	defer close(done)
	defer s.close()

	var frames []frame
	var buffer []byte
	for {
		f, err := s.readFrame(&buffer)
		if err != nil {
			return err
		}
		s.receiving.Store(false)
		if f.body != nil {
			frames = append(frames, f)
		}
		if len(frames) > 0 && !s.hasFrame() {
			handle(frames)
			clear(frames)
			frames = frames[:0]
		}
	}
}

// hasFrame reports whether a whole frame is buffered.
func (s *stream) hasFrame() bool {
	if s.in.Buffered() < lengthBytes {
		return false
	}
	length, _ := s.in.Peek(lengthBytes)
	return uint32(s.in.Buffered()-lengthBytes) >= binary.LittleEndian.Uint32(length)
}

// readFrame reads one frame. It reuses *buffer, and takes it if the frame's records are in it.
func (s *stream) readFrame(buffer *[]byte) (frame, error) {
	head, err := s.in.Peek(lengthBytes)
	if err != nil {
		return frame{}, err
	}
	length := binary.LittleEndian.Uint32(head)
	if length > maxFrameBytes {
		return frame{}, fmt.Errorf("%w: %d bytes exceed the size limit", errUndecodable, length)
	}
	size := lengthBytes + int(length)
	b := slices.Grow((*buffer)[:0], size)[:size]
	if _, err := io.ReadFull(s.in, b); err != nil {
		return frame{}, err
	}
	f, err := decodeFrame(b[lengthBytes:])
	if err != nil {
		return frame{}, fmt.Errorf("%w: %w", errUndecodable, err)
	}
	*buffer = b
	if f.records != nil {
		*buffer = nil
	}
	return f, nil
}

func (s *stream) writeLoop(done <-chan struct{}) {
	defer s.close()
	ping := time.NewTicker(transport.PingInterval)
	defer ping.Stop()
	var frames []frame
	var b []byte
	for {
		select {
		case <-s.wake:
		case <-ping.C:
			s.send(frame{})
			continue
		case <-done:
			return
		}
		s.mu.Lock()
		frames, s.queue = s.queue, frames[:0]
		s.mu.Unlock()
		for i, f := range frames {
			b = f.append(b)
			if len(b) < writeBytes && i+1 < len(frames) {
				continue
			}
			if _, err := s.conn.Write(b); err != nil {
				return
			}
			b = b[:0]
		}
		clear(frames)
	}
}
