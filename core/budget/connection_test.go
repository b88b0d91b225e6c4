package budget

import (
	"errors"
	"testing"

	"github.com/leasemq/broker/core/quota"
)

func TestLoginIsRefusedBeforeAShortage(t *testing.T) {
	const fixed = 16 << 10
	for buffers, want := range map[int]int{0: 2000, 32 << 10: 500} {
		p, _ := sharingPool()
		var all []*Account
		logIn := func(user string) error {
			a := p.Admit(fixed+buffers, addressNumber(1), func() { t.Error("an account was evicted") })
			all = append(all, a)
			return a.LogIn(user, fixed)
		}
		var err error
		for err == nil && len(all) < sharedBytes/fixed {
			err = logIn("eve")
		}
		if !errors.Is(err, quota.ErrQuota) || len(all) < want || all[0].OverShare() {
			t.Errorf("login %d returned %v with %+v, want a refusal after at least %d, and no shortage", len(all), err, p.Stats(), want)
		}
		if err := errors.Join(logIn("ann"), all[0].LogIn("eve", fixed), all[1].LogIn("ann", fixed)); err != nil {
			t.Error(err)
		}
		for _, a := range all {
			a.Close()
		}
		if s := p.Stats(); s.Used != 0 || len(p.connections.payers) != 0 || p.connections.loan != 0 {
			t.Errorf("closed accounts left state behind: %+v", s)
		}
	}
}

func TestKeptBuffersBorrowMemory(t *testing.T) {
	const devices, fixed, buffer = 12_000, 17 << 10, 17 << 10
	p, stored, _ := gibPool()
	stored.Add(Payer{User: "ann"}, 29*mib)
	var all []*Account
	for i := range devices {
		a := p.Open(fixed, func() {})
		if err := a.LogIn("ann", fixed); err != nil {
			t.Fatalf("login %d: %v", i, err)
		}
		a.Keep(buffer)
		all = append(all, a)
	}
	if s := p.Stats(); s.Used != devices*(fixed+buffer) || s.Limit-s.Used < 90*mib {
		t.Errorf("got %+v, want everything charged, and room for messages", s)
	}
	all[0].Keep(200 * mib)
	if !all[0].OverShare() {
		t.Error("a buffer beyond the user's share caused no shortage")
	}
	for _, a := range all {
		a.Close()
		a.Keep(buffer)
	}
	stored.Close()
	if s := p.Stats(); s.Used != 0 || p.connections.loan != 0 || len(p.lender.borrowed)+len(p.lender.users) != 0 {
		t.Errorf("closed accounts left state behind: %+v", s)
	}
}
