package node

import (
	"errors"
	"io"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/frontendtest"
)

func TestDeposedPrimaryWritesNothingForPlugins(t *testing.T) {
	var deposed error
	engine := frontendtest.NewEngine(t, func(o *core.Options) { o.ConfirmLease = func() error { return deposed } })
	pipes, received := frontendtest.NewPipeListener(), make(chan []byte, 1)
	go func() {
		b, _ := io.ReadAll(pipes.Dial(t))
		received <- b
	}()
	c, err := confirmingListener{pipes, engine.Client(core.Principal{})}.Accept()
	if err != nil {
		t.Fatal(err)
	}
	_, _ = io.WriteString(c, "current")
	deposed = core.ErrNotPrimary
	_, err = io.WriteString(c, "stale")
	_ = c.Close()
	if got := string(<-received); got != "current" || !errors.Is(err, core.ErrNotPrimary) {
		t.Errorf("the client received %q and the last write returned %v, want \"current\" and ErrNotPrimary", got, err)
	}
}
