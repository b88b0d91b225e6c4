package budget

import (
	"log/slog"
	"net"
	"slices"
	"testing"
)

func TestFileLimitEvictsPendingAccounts(t *testing.T) {
	pool := NewPool(1<<30, slog.New(slog.DiscardHandler))
	pool.LimitFiles(4)
	var evicted []string
	accounts := map[string]*Account{}
	// The first letter selects the address. A client with "!" logs in.
	for _, name := range []string{"a1!", "b1", "a2", "a3", "a4!", "c1!", "d1!", "e1"} {
		remote := &net.TCPAddr{IP: net.IPv4(192, 0, 2, name[0])}
		accounts[name] = pool.Admit(8<<10, remote, func() { evicted = append(evicted, name) })
		if name[len(name)-1] == '!' {
			accounts[name].SetUser("ann")
		}
	}
	if want := []string{"a2", "b1", "a3", "e1"}; !slices.Equal(evicted, want) {
		t.Errorf("evicted %v, want %v", evicted, want)
	}
	if closing := pool.closingFiles.Load(); closing != 4 {
		t.Errorf("evicted accounts hold %d files, want 4 until they are closed", closing)
	}
	for _, account := range accounts {
		account.Close()
		account.AddFile()
	}
	if files := pool.files.Load() + pool.closingFiles.Load(); files != 0 {
		t.Errorf("closed accounts hold %d files", files)
	}
}
