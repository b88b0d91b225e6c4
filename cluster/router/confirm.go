package router

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
)

// Consequences that several kinds of confirmation share.
const (
	effectLoss = "the messages that it lacks are lost, " +
		"and messages that were deleted or purged after its data was copied are delivered again"
	effectTakeBack = "it takes newer queue definitions back from the other shards, but not bindings, " +
		"retained messages or sessions"
)

// PreviewID identifies the consequences that [Router.Confirm] has returned. It is empty if there are none.
func PreviewID(effects []string) string {
	if len(effects) == 0 {
		return ""
	}
	sum := sha256.Sum256([]byte(strings.Join(effects, "\n")))
	return hex.EncodeToString(sum[:8])
}

// Confirm accepts that a suspended shard has lost data, and makes the shard resume with the data that it has. It returns
// the consequences, or none if the shard is not suspended. If apply is false, Confirm changes nothing. It may be called
// on any shard with the same origin. If the shard is in contact with another origin, it takes that one; see [DefinitionStore].
//
// The preview is the [PreviewID] of the consequences that the operator has accepted. It may be empty unless the confirmation
// discards messages or changes the origin. If it is missing or the consequences have changed, the error wraps [ErrState].
// So does the error for a confirmation that would split a queue.
func (r *Router) Confirm(ctx context.Context, shard int, apply bool, preview string) ([]string, error) {
	if shard == r.shard {
		return r.confirm(ctx, apply, preview)
	}
	p := r.peers.all()[shard]
	if p == nil {
		return nil, fmt.Errorf("%w: shard %d is not in use; see 'broker shard ls'", ErrState, shard)
	}
	k := p.suspended.Load()
	var effects []string
	var err error
	if k == nil {
		if k, err = r.peers.await(ctx, shard); errors.Is(err, errForeignShard) {
			return nil, fmt.Errorf("%w: %v; if shard %d has the wrong data, "+
				"run 'broker shard resume %[3]d' on the primary of shard %[3]d", ErrState, errForeignShard, shard)
		} else if err != nil {
			return nil, err
		}
	}
	effects, err = confirmMethod.callOn(ctx, k, r.broker, confirmCall{apply, preview})
	// Wait for the next link, so that the caller's next request finds the shard in use.
	for began := time.Now(); apply && err == nil && !r.Reaches(shard); {
		if time.Since(began) >= r.options.Patience || !r.sleep(ctx, minRedialPause) {
			break
		}
	}
	return effects, err
}

func (r *Router) confirm(ctx context.Context, apply bool, preview string) (effects []string, err error) {
	if apply {
		r.confirming.Lock()
		defer r.confirming.Unlock()
	}
	if replacement, replace := r.options.Origin.PlanReplacement(ctx); replace != nil {
		if err := r.checkConflicts(ctx, true); err != nil {
			return nil, err
		}
		effects = r.originChangeEffects(replacement)
		if !apply {
			return effects, nil
		}
		if err := r.checkPreview(preview, effects, "replace users and policies"); err != nil {
			return nil, err
		}
		return effects, r.changeOrigin(ctx, effects, replace)
	}
	if _, complete := r.identity.history(); complete {
		return nil, nil
	}
	if err := r.checkConflicts(ctx, false); err != nil {
		return nil, err
	}
	return r.confirmLoss(ctx, apply, preview)
}

// confirmLoss returns the effects of resuming without the data that this shard has lost. If apply is set, it also
// resumes the shard, and the caller must hold r.confirming.
func (r *Router) confirmLoss(ctx context.Context, apply bool, preview string) (effects []string, err error) {
	reason, _, _ := strings.Cut(r.identity.reason(), ";")
	effects = []string{reason, effectLoss}
	deleted, asked, err := r.catalog.deletedSince(ctx)
	if err != nil {
		return nil, err
	}
	var names []string
	for name, q := range deleted {
		if r.isHome() || q.hasMessages {
			names = append(names, strconv.Quote(name))
		}
	}
	slices.Sort(names)

	switch {
	case r.isHome():
		effects = append(effects, effectTakeBack)
		if names != nil {
			effects = append(effects, "the other shards no longer have these queues, "+
				"which return with their messages on shard 0: "+
				strings.Join(abridge(names, "queues"), ", "))
		}
	case !asked:
		effects = append(effects, "shard 0 is unavailable, so the queues to discard are unknown: "+
			"this shard keeps its messages of the queues that shard 0 no longer has, and reports them")
	case names != nil:
		effects = append(effects, "shard 0 no longer has these queues, "+
			"so their messages on this shard are discarded: "+strings.Join(names, ", "))
	}
	if !apply {
		return effects, nil
	}

	discards := names != nil && !r.isHome()
	if preview != "" || discards {
		if err := r.checkPreview(preview, effects, "discard messages"); err != nil {
			return nil, err
		}
	}
	if err := r.identity.save(true); err != nil {
		return nil, err
	}
	defer r.identity.edit(func() { r.identity.resuming = false })
	r.log.Warn("loss of shard data confirmed", "shard", r.shard, "effects", strings.Join(effects, "; "))

	if r.isHome() {
		// Take the catalog entries back first, so that no client creates or changes a queue that another shard knows
		// better. An error leaves the rest to the copiers.
		_ = r.catalog.confirmAll(ctx, core.HomeShard)
		return effects, nil
	}
	for name, q := range deleted {
		asPreviewed := func(own core.QID, messages int64) bool {
			return own == q.uid && (q.hasMessages || messages == 0)
		}
		if _, err := r.entries.Remove(name, asPreviewed); err != nil {
			return nil, err
		}
	}
	return effects, r.entries.Sync(ctx)
}

// checkPreview returns an error unless the operator has accepted the effects. The action says why that is necessary.
func (r *Router) checkPreview(preview string, effects []string, action string) error {
	switch preview {
	case PreviewID(effects):
		return nil
	case "":
		return fmt.Errorf("%w: the confirmation would %s, so it needs the ID of a preview; "+
			"run 'broker shard resume %d' without --yes", ErrState, action, r.shard)
	}
	return fmt.Errorf("%w: the effects of the confirmation differ from preview %.40q; "+
		"run 'broker shard resume %d' without --yes to see them", ErrState, preview, r.shard)
}

// deletedQueue describes a suspended shard's copy of a queue that has been deleted.
type deletedQueue struct {
	uid         core.QID
	hasMessages bool
}

// deletedSince runs on a suspended shard. It returns its queues that have been deleted, by name, as far as the
// reachable shards know. On the home shard, the result may include queues that another shard has not received yet.
// The result asked is false if no shard could be asked.
func (c *catalog) deletedSince(ctx context.Context) (deleted map[string]deletedQueue, asked bool, err error) {
	r := c.router
	deleted = map[string]deletedQueue{}
	for shard, p := range r.peers.all() {
		k := p.usable.Load()
		involvesHome := r.isHome() || shard == core.HomeShard
		if k == nil || !involvesHome {
			continue
		}
		theirs, theirHistory, err := fetchInventory(ctx, k, func() {})
		if err != nil {
			return nil, false, err
		}

		err = c.eachName(ctx, func(name string) error {
			own, messages, err := r.entries.Get(name)
			if err != nil || own.UID == 0 {
				return err
			}
			// An entry without a UID is damaged. The home shard takes a replaced queue back, so its own does not return.
			other, found := theirs[name]
			replaced := !r.isHome() && other.ID.UID != 0 && other.ID != idOf(own)
			if found && !replaced {
				return nil
			}
			// If the home shard has lost the copy's history, it never knew the queue. The same holds for a copy
			// without a stamp, which comes from an earlier origin.
			knownToHome := r.isHome()
			if !knownToHome && own.Copied != [2]uint64{} {
				knownToHome = theirHistory.includes(own.Copied)
			}
			if knownToHome {
				deleted[name] = deletedQueue{uid: own.UID, hasMessages: messages > 0}
			}
			return nil
		})
		if err != nil {
			return nil, false, err
		}
		asked = true
	}
	return deleted, asked, nil
}
