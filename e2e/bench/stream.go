package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

// bufferBytes is the size of the read buffer of a connection that carries messages. Buffered output is also flushed
// when it reaches this size.
const bufferBytes = 32 << 10

// dial connects to the server. The connection is closed when ctx ends.
func dial(ctx context.Context, o *options) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: requestTimeout}
	connect := dialer.DialContext
	if o.TLS {
		connect = (&tls.Dialer{NetDialer: dialer, Config: o.tlsConfig}).DialContext
	}
	conn, err := connect(ctx, "tcp", o.address)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	return conn, conn.SetDeadline(time.Now().Add(requestTimeout))
}

// stream is a STOMP, MQTT or OpenWire connection that sends without waiting for each response.
//
// Two goroutines write to the connection:
//   - The sending goroutine writes messages.
//   - The reading goroutine writes replies, such as ACKs, to the frames that it reads.
//
// They need no lock. Each has its own buffer and writes only whole frames, and net.Conn serializes writes.
type stream struct {
	conn             net.Conn
	out              []byte    // Frames that the sending goroutine has buffered but not yet written.
	replies          []byte    // Buffered frames, such as ACKs, that the reading goroutine sends before its next read.
	consumer         *consumer // The consumer to notify once buffered ACKs are sent. Nil on a producer's connection.
	heartbeat        []byte    // The protocol's keep-alive frame.
	disconnectFrames []byte    // The frames that ask the server to close the connection.
	cancel           context.CancelFunc
	wg               sync.WaitGroup
}

// Read implements io.Reader. Before reading from the connection, it sends the acknowledgements buffered in s.replies.
// All messages from the previous read are thus acknowledged in a single write.
func (s *stream) Read(p []byte) (int, error) {
	if err := s.write(&s.replies); err != nil {
		return 0, err
	}
	if s.consumer != nil {
		s.consumer.settle()
	}
	return s.conn.Read(p)
}

func (s *stream) write(buf *[]byte) error {
	if len(*buf) == 0 {
		return nil
	}
	_, err := s.conn.Write(*buf)
	*buf = (*buf)[:0]
	return err
}

func (s *stream) flush() error { return s.write(&s.out) }

func (s *stream) flushIfFull() error {
	if len(s.out) < bufferBytes {
		return nil
	}
	return s.flush()
}

// start launches goroutines that send heartbeats and call handleNext for each incoming frame. The handshake must
// already be complete.
//
// Until s.close is called, any error on the stream fails the benchmark.
func (s *stream) start(ctx context.Context, r *runner, handleNext func() error) {
	ctx, s.cancel = context.WithCancel(ctx)
	err := s.conn.SetDeadline(time.Time{})
	s.wg.Go(func() {
		for err == nil {
			err = handleNext()
		}
		if ctx.Err() == nil {
			r.fail(fmt.Errorf("connection failed: %w", err))
		}
	})
	if interval := r.o.HeartBeat; interval > 0 {
		s.wg.Go(func() {
			// The random first delay spreads the heartbeats of many connections over the interval.
			for delay := rand.N(interval); wait.Sleep(ctx, delay) == nil; delay = interval {
				_, _ = s.conn.Write(s.heartbeat) // Ignore the error: the reading goroutine detects a broken connection.
			}
		})
	}
}

// close disconnects a started stream and waits for the server to process everything sent so far. Errors are
// ignored because the measurement is over.
func (s *stream) close() {
	s.cancel()
	_ = s.conn.SetDeadline(time.Now().Add(requestTimeout))
	_, _ = s.conn.Write(s.disconnectFrames)
	s.wg.Wait()
	s.conn.Close()
}
