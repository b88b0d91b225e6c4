package messaging

import (
	"net"
	"testing"
	"testing/synctest"

	"github.com/leasemq/broker/cmd/cli/internal/command"
)

func TestSTOMPCallTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		socket, _ := net.Pipe()
		err := (&stompConn{socket: socket}).call(t.Context(), func() error {
			_, err := socket.Read(make([]byte, 1))
			return err
		})
		if !command.HasExitCode(err, command.ExitCannotConnect) {
			t.Errorf("got %v, want a connection error", err)
		}
	})
}
