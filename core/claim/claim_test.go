package claim_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/claim"
	"github.com/leasemq/broker/storage"
)

const space = "test/"

// reservationNode holds reservations, limited to two per user, on an engine that can restart.
type reservationNode struct {
	engine *core.Engine
	t      *testing.T
	fs     *vfs.MemFS
	stop   func()
}

func withReservations(t *testing.T, test func(n *reservationNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := &reservationNode{t: t, fs: vfs.NewMem(), stop: func() {}}
		n.restart()
		defer func() { n.stop() }()
		test(n)
	})
}

func (n *reservationNode) want(err, target error) {
	n.t.Helper()
	if !errors.Is(err, target) {
		n.t.Fatalf("got error %v, want %v", err, target)
	}
}

func (n *reservationNode) restart() {
	n.stop()
	quiet := slog.New(slog.DiscardHandler)
	db, boot, err := storage.Open(storage.Options{
		Dir: "data", FS: n.fs, Logger: quiet, Profile: storage.Profile{MemTableBytes: 1 << 20, CacheBytes: 4 << 20},
	})
	n.want(err, nil)
	engine, err := core.Open(core.Options{Store: db, Committer: db, Boot: boot, Logger: quiet})
	n.want(err, nil)
	n.engine = engine
	claim.LimitReservations(n.open(""), space, 2)
	n.stop = func() { n.want(errors.Join(engine.Close(), db.Close()), nil) }
}

func (n *reservationNode) open(user string) claim.Session {
	return n.engine.Client(core.Principal{Name: user}).Claims().NewSession(claim.Holder{})
}

// try reserves a name in a new session.
func (n *reservationNode) try(id, user string, target error) claim.Session {
	n.t.Helper()
	s := n.open(user)
	n.want(s.Reserve(n.t.Context(), claim.Key{Space: space, Name: id}), target)
	return s
}

func (n *reservationNode) idleFor(d time.Duration) { claim.AgeReservations(n.open(""), space, d) }

func (n *reservationNode) wantStored(ids ...string) {
	n.t.Helper()
	var got []string
	n.want(n.engine.Client(core.Principal{}).Records(n.t.Context(), space, "", func(name string, _ []byte) bool {
		got = append(got, name[len(space):])
		return true
	}), nil)
	if !slices.Equal(got, ids) {
		n.t.Fatalf("the stored reservations are %q, want %q", got, ids)
	}
}

func TestReservationSurvivesRestart(t *testing.T) {
	withReservations(t, func(n *reservationNode) {
		n.try("a", "ann", nil)
		n.try("anonymous", "", nil)
		n.restart()
		n.try("a", "eve", core.ErrForbidden)
		n.try("a", "", core.ErrForbidden)
		n.try("a", "ann", nil)
		n.wantStored("a")
	})
}

func TestReservationExpiresAfterItsLastConnection(t *testing.T) {
	withReservations(t, func(n *reservationNode) {
		n.try("held", "ann", nil)
		n.try("held", "ann", nil).Close()
		r := n.try("gone", "ann", nil)
		n.idleFor(claim.ReservationTTL)
		r.Close()
		n.try("gone", "eve", core.ErrForbidden)
		n.idleFor(claim.ReservationTTL - time.Second)
		n.try("gone", "eve", core.ErrForbidden)
		n.idleFor(time.Second)
		n.try("held", "eve", core.ErrForbidden)
		n.wantStored("held")
		n.try("gone", "eve", nil)
	})
}

func TestUserAtTheLimitLosesOnlyOwnIdleReservations(t *testing.T) {
	withReservations(t, func(n *reservationNode) {
		n.try("a", "ann", nil).Close()
		n.try("e1", "eve", nil)
		for _, id := range []string{"e2", "e3", "e4"} {
			n.try(id, "eve", nil).Close()
		}
		n.wantStored("a", "e1", "e4")
	})
}

func TestClosingASessionReleasesItsClaimsButKeepsItsReservations(t *testing.T) {
	withReservations(t, func(n *reservationNode) {
		ann, eve, key := n.open("ann"), n.open("eve"), claim.Key{Space: space, Name: "a"}
		wanted := claim.Claim{Key: key, Announced: true}
		var seen []string
		defer n.engine.Client(core.Principal{}).Claims().Watch(func(c claim.Claim, held bool) { seen = append(seen, fmt.Sprint(c.User, " ", held)) })()
		n.want(ann.Reserve(n.t.Context(), key), nil)
		n.want(ann.Acquire(n.t.Context(), wanted), nil)
		n.want(ann.Acquire(n.t.Context(), wanted), nil)
		eve.Release(key)
		n.want(eve.Acquire(n.t.Context(), wanted), claim.ErrClaimed)
		ann.Close()
		n.want(ann.Acquire(n.t.Context(), wanted), context.Canceled)
		n.want(eve.Acquire(n.t.Context(), wanted), nil)
		n.want(eve.Reserve(n.t.Context(), key), core.ErrForbidden)
		n.wantStored("a")
		if want := []string{"ann true", "ann false", "eve true"}; !slices.Equal(seen, want) {
			t.Errorf("the watcher saw %q, want %q", seen, want)
		}
	})
}
