package messaging

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker/internal/wait"
)

// awaitRead waits until everything written to a pipe has been read. It fails if the reader closes the pipe first. A
// successful write proves nothing, because the kernel buffers it even if the reader is about to exit.
func awaitRead(pipe *os.File, interrupted <-chan struct{}) error {
	const minPoll, maxPoll = 50 * time.Microsecond, 20 * time.Millisecond
	fd := int(pipe.Fd())
	for poll, waiting := minPoll, true; ; poll = min(2*poll, maxPoll) {
		// Look for the reader first: once it is gone, the number of unread bytes is final.
		state := []unix.PollFd{{Fd: int32(fd)}}
		if _, err := unix.Poll(state, 0); err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
		switch unread, err := unix.IoctlGetUint32(fd, unix.TIOCINQ); {
		case err != nil || unread == 0:
			return err
		case state[0].Revents&unix.POLLERR != 0:
			return unix.EPIPE
		case !waiting:
			return errors.New("interrupted")
		}
		waiting = wait.For(interrupted, poll)
	}
}
