package node

import (
	"log/slog"
	"testing"

	"github.com/leasemq/broker/configs"
)

func TestStoreCacheFollowsTheMemoryLimit(t *testing.T) {
	cacheBytes := func(limit int64) int {
		c, log := configs.Default(), slog.New(slog.DiscardHandler)
		c.Node.MemoryLimit = limit
		s := newStore(c, log, nil)
		newMemory(c, log).fitStore(&s.options)
		return s.options.Profile.CacheBytes
	}
	for limit, want := range map[int64]int{256 << 20: 32 << 20, 2 << 30: 128 << 20, 4 << 30: 384 << 20, 64 << 30: 384 << 20} {
		if got := cacheBytes(limit); got != want {
			t.Errorf("the cache has %d bytes with a limit of %d, want %d", got, limit, want)
		}
	}
	if got := cacheBytes(0); got > 128<<20 {
		t.Errorf("the cache has %d bytes with a detected limit, want at most 128 MiB", got)
	}
}

func TestDetectedMemoryLimitFitsTheAddressSpace(t *testing.T) {
	if got := MemoryLimit(configs.Node{}); got > configs.MaxMemoryLimit {
		t.Errorf("the detected limit is %d, want at most %d", got, configs.MaxMemoryLimit)
	}
}
