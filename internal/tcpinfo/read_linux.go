package tcpinfo

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Read returns the state of a socket. ok is false if the socket is closed or does not use TCP.
func Read(c net.Conn) (state State, ok bool) {
	sc, ok := c.(syscall.Conn)
	if !ok {
		return State{}, false
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return State{}, false
	}
	var info *unix.TCPInfo
	closed := raw.Control(func(fd uintptr) {
		info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	})
	if closed != nil || err != nil {
		return State{}, false
	}
	acked := int64(info.Bytes_acked)
	inFlight := max(0, int64(info.Bytes_sent-info.Bytes_retrans)-acked)
	return State{
		Acked:  acked,
		Unsent: int64(info.Notsent_bytes),
		Window: max(0, int64(info.Snd_wnd)-inFlight),
		Closed: info.State == unix.BPF_TCP_CLOSE, // the same value as TCP_CLOSE, which package unix lacks
	}, true
}
