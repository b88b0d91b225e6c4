package gossip

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestOnlyANodeThatItsSeedsRefuseReportsItsSecret(t *testing.T) {
	join := func(name string, key byte, seeds ...string) *Gossip {
		o := options(name, seeds...)
		o.Keys = [][]byte{bytes.Repeat([]byte{key}, 32)}
		return start(t, o)
	}
	awaitReport := func(g *Gossip, want string) {
		t.Helper()
		for began := time.Now(); !strings.Contains(fmt.Sprint(g.SecretMismatch()), want); time.Sleep(10 * time.Millisecond) {
			if time.Since(began) > testTimeout {
				t.Fatalf("%s reports %v, want %q", g.o.ID, g.SecretMismatch(), want)
			}
		}
	}
	a := join("a", 1)
	stranger := join("stranger", 2, address(a))
	awaitReport(stranger, "this node and the node at "+address(a))
	if err := a.SecretMismatch(); err != nil {
		t.Errorf("after a stranger's request: %v", err)
	}

	b := join("b", 1, address(stranger), address(a))
	awaitState(t, b, "id-a", Alive)
	wrong := join("wrong", 3, address(a), address(b))
	awaitReport(wrong, "this node's cluster secret differs")
	if err := b.SecretMismatch(); err != nil {
		t.Errorf("a node that has joined: %v", err)
	}

	_, _ = a.Close(), b.Close()
	awaitReport(wrong, "<nil>")
}
