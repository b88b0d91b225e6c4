package cli

import (
	"net"
	"testing"
	"testing/synctest"
)

func TestSTOMPCallTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		socket, _ := net.Pipe()
		err := (&stompConn{socket: socket}).call(t.Context(), func() error {
			_, err := socket.Read(make([]byte, 1))
			return err
		})
		if !hasExitCode(err, exitCannotConnect) {
			t.Errorf("got %v, want a connection error", err)
		}
	})
}
