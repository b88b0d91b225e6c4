package record

import (
	"testing"

	"github.com/leasemq/broker/core/settings"
)

func TestOnlyAnUnchosenRetentionIsRemoved(t *testing.T) {
	for name, edit := range map[string]func(*Queue){
		"unchosen":         func(*Queue) {},
		"anonymous client": func(r *Queue) { r.Creator = new("") },
		"explicit":         func(r *Queue) { r.Config.SetExplicit("retention") },
		"new record":       func(r *Queue) { r.KeepDefaults = true },
		"outbox":           func(r *Queue) { r.Config.Charge, r.Config.Overflow = settings.ChargeNone, settings.OverflowDropOldest },
		"internal":         func(r *Queue) { r.Config.Charge = settings.ChargeNone },
	} {
		r := &Queue{Config: new(settings.DefaultQueueConfig(settings.KindStandard))}
		edit(r)
		r, err := DecodeQueue(EncodeQueue(r))
		if err != nil {
			t.Fatal(err)
		}
		if c := r.Config; (c.Retention == 0 && c.Defaults.Retention == 0) != (name == "unchosen" || name == "outbox") {
			t.Errorf("%s: got the retention %v", name, c.Retention)
		}
	}
}

func TestUnchosenSubscriptionLimitsAreRemoved(t *testing.T) {
	c := &settings.QueueConfig{MaxMessages: 1_000_000, MaxBytes: 1 << 30, Overflow: settings.OverflowDropOldest}
	c.SaveDefaults()
	c.SetExplicit("max_size")
	r, err := DecodeQueue(EncodeQueue(&Queue{Config: c, Creator: new("ann")}))
	if err != nil || r.Config.MaxMessages != 0 || r.Config.MaxBytes != 1<<30 {
		t.Errorf("got %+v (error %v), want only the explicit max_size", r, err)
	}
}
