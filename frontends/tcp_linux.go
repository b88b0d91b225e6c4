package frontends

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// ReadTCPState returns the state of the socket below c. ok is false if the socket is closed or does not use TCP.
func ReadTCPState(c net.Conn) (state TCPState, ok bool) {
	sc, ok := Unwrap(c).(syscall.Conn)
	if !ok {
		return TCPState{}, false
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return TCPState{}, false
	}
	var info *unix.TCPInfo
	closed := raw.Control(func(fd uintptr) {
		info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	})
	if closed != nil || err != nil {
		return TCPState{}, false
	}
	acked := int64(info.Bytes_acked)
	inFlight := max(0, int64(info.Bytes_sent-info.Bytes_retrans)-acked)
	return TCPState{Acked: acked, Unsent: int64(info.Notsent_bytes), Window: max(0, int64(info.Snd_wnd)-inFlight)}, true
}
