package core_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

// faultNode is a node on fake time that has one fault rule and the standard queue "q".
type faultNode struct {
	*node
	t *testing.T
}

func withFault(t *testing.T, kind fault.Kind, tune func(o *core.Options), test func(n faultNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := faultNode{&node{t: t, fs: vfs.NewCrashableMem(), tune: func(o *core.Options) {
			o.Controls = &core.ControlOptions{Faults: []fault.Rule{{Kind: kind, Queue: "q"}}}
			if tune != nil {
				tune(o)
			}
		}}, t}
		n.open()
		defer n.close()
		if _, _, err := n.engine.Client(core.Principal{Broker: true}).Declare(t.Context(), "q", settings.QueueConfig{}); err != nil {
			t.Fatal(err)
		}
		test(n)
	})
}

func (n faultNode) send(m core.Message) {
	if _, err := n.client.Publish(n.t.Context(), "q", []core.Message{m}, nil); err != nil {
		n.t.Error(err)
	}
}

// poll returns the bodies of up to ten messages.
func (n faultNode) poll(wait time.Duration) (bodies []string) {
	got, err := n.client.Receive(n.t.Context(), "q", core.ReceiveOptions{Max: 10, Wait: wait}, nil)
	if err != nil {
		n.t.Error(err)
	}
	for i := range got {
		bodies = append(bodies, string(got[i].Body))
	}
	return bodies
}

func TestShuffleDelaysOnlyLongPolls(t *testing.T) {
	for name, test := range map[string]struct{ wait, ttl, want time.Duration }{
		"long poll":            {wait: time.Minute, want: 100 * time.Millisecond},
		"short poll":           {},
		"message that expires": {wait: time.Minute, ttl: 50 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			withFault(t, fault.Shuffle, nil, func(n faultNode) {
				sent := time.Now()
				n.send(core.Message{Body: []byte("m"), TTL: test.ttl})
				got := n.poll(test.wait)
				const slack = 20 * time.Millisecond // for the commit
				if took := time.Since(sent); len(got) != 1 || (took-test.want).Abs() > slack {
					n.t.Errorf("got %q after %v, want the message after %v", got, took, test.want)
				}
			})
		})
	}
}

func TestShuffleReordersForAWaitingPoll(t *testing.T) {
	withFault(t, fault.Shuffle, nil, func(n faultNode) {
		received := make(chan []string)
		go func() { received <- n.poll(time.Minute) }()
		synctest.Wait()
		n.send(core.Message{Body: []byte("first")})
		synctest.Wait()
		n.send(core.Message{Body: []byte("second")})
		if got := append(<-received, n.poll(0)...); !slices.Equal(got, []string{"second", "first"}) {
			n.t.Errorf("got %q, want the second message first", got)
		}
	})
}

func TestOvertakenMessagesSurviveACrash(t *testing.T) {
	withFault(t, fault.Shuffle, nil, func(n faultNode) {
		want := strings.Split("abcdefgh", "")
		for _, body := range want {
			n.send(core.Message{Body: []byte(body)})
		}
		taken, err := n.client.Receive(n.t.Context(), "q", core.ReceiveOptions{}, nil)
		if err != nil || len(taken) != 1 || string(taken[0].Body) == "a" {
			n.t.Fatalf("got %v and the error %v, want a later message", taken, err)
		}
		if _, err := n.client.Settle(n.t.Context(), "q", []core.Settlement{{Receipt: taken[0].Receipt}}, nil); err != nil {
			n.t.Fatal(err)
		}
		n.crash()
		got := append(n.poll(0), string(taken[0].Body))
		slices.Sort(got)
		if !slices.Equal(got, want) {
			n.t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestSendFaultsNeedPermission(t *testing.T) {
	policy, err := access.Parse(strings.NewReader("user ann\nqueue all q\nuser bob\n"))
	if err != nil {
		t.Fatal(err)
	}
	withACL := func(o *core.Options) { usertest.Of(o).Access = func() *access.Policy { return policy } }
	withFault(t, fault.Refuse, withACL, func(n faultNode) {
		for user, want := range map[string]error{"ann": fault.ErrInjected, "bob": nil} {
			faults := n.engine.Client(core.Principal{Name: user}).SendFaults(core.Target{Queue: "q"})
			if err := faults.Refuse(); !errors.Is(err, want) {
				n.t.Errorf("%s got %v, want %v", user, err, want)
			}
		}
	})
}
