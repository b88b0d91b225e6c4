package sqllog

import (
	"context"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

// watch tells a slow write from a dead connection. A connection is alive while bytes cross it, or while the server says on
// another connection that the session is running a statement. The returned context ends once neither has been true for the
// duration of silence. The function moved is called after bytes have crossed. The caller must call stop.
func (l *Log) watch(
	ctx context.Context, conn Conn, silence time.Duration, moved func(),
) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	id, socket := conn.Session()
	aliveAt := time.Now()
	interval := silence / 4
	l.writer.Add(1)
	timer := time.AfterFunc(interval, func() {
		defer l.writer.Done()
		defer cancel()
		bytes := traffic(socket)
		advanced := func() bool {
			before := bytes
			bytes = traffic(socket)
			return bytes > before
		}
		for wait.For(ctx.Done(), interval) {
			switch {
			case advanced():
				aliveAt = time.Now()
				moved()
			case l.running(id, silence-interval), advanced():
				aliveAt = time.Now()
			case time.Since(aliveAt) >= silence:
				return
			}
		}
	})
	return ctx, func() {
		cancel()
		if timer.Stop() {
			l.writer.Done()
		}
	}
}

// running reports whether the server confirms in time that a session is running a statement. The end of the write does not
// cancel the query, because that would close the connections for reads.
func (l *Log) running(session int64, timeout time.Duration) (running bool) {
	err := try(l.open, l.reads, timeout, func(ctx context.Context, conn Conn) (err error) {
		running, err = conn.Running(ctx, session)
		return err
	})
	return err == nil && running
}
