package dedup

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

// records holds a Store's records by name.
type records map[string][]byte

func (all records) write(changes []Record) error {
	for _, r := range changes {
		all[r.Name] = r.Value
		if r.Value == nil {
			delete(all, r.Name)
		}
	}
	return nil
}

func (all records) list() (list []Record) {
	for name, value := range all {
		list = append(list, Record{name, value})
	}
	return list
}

// open returns a Store with the records, and a function that commits a message and checks the Store's decision.
func (all records) open(t *testing.T) (*Store, func(wantDuplicate bool, user, producer string, seq int64)) {
	s, err := Open(all.list(), func() int64 { return time.Now().UnixMilli() }, all.write)
	if err != nil {
		t.Fatal(err)
	}
	return s, func(wantDuplicate bool, user, producer string, seq int64) {
		t.Helper()
		_ = s.Commit(MakeKey(user, producer), seq, func(r Record, duplicate bool) error {
			if duplicate != wantDuplicate {
				t.Errorf("message %d of %s/%s: duplicate = %v, want %v", seq, user, producer, duplicate, wantDuplicate)
			}
			return all.write([]Record{r})
		})
	}
}

func TestLimitEvictsFromLargestUser(t *testing.T) {
	stored := records{}
	s, send := stored.open(t)
	s.limit = 10
	send(false, "ann", "p", 1)
	for i := range int64(100) {
		send(false, "bob", "steady", i)
		send(false, "bob", strconv.FormatInt(i, 10), 1)
		if len(s.producers) > 10 || len(stored) != len(s.producers) {
			t.Fatalf("the store has %d producers and %d records, want at most 10 of each", len(s.producers), len(stored))
		}
	}
	_, send = stored.open(t)
	send(true, "ann", "p", 1)
	send(true, "bob", "steady", 0)
	send(true, "bob", "99", 1)
	send(false, "bob", "0", 1)
}

func TestImportMergesHistoriesWithinTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here, there := records{}, records{}
		s, send := here.open(t)
		_, sendThere := there.open(t)
		s.limit = 10
		for i := range 20 {
			sendThere(false, "ann", strconv.Itoa(i), 1)
		}
		time.Sleep(time.Minute)
		send(false, "ann", "local", 1)
		for _, seq := range []int64{1, 2, 3, 6} {
			sendThere(false, "ann", "moved", seq)
		}
		for _, seq := range []int64{2, 4, 8} {
			send(false, "ann", "moved", seq)
		}
		if err := s.Import(there.list()); err != nil || len(here) > 10 {
			t.Fatalf("got %d records and error %v, want at most 10 records", len(here), err)
		}
		_, send = here.open(t)
		send(true, "ann", "local", 1)
		for seq := int64(1); seq <= 8; seq++ {
			send(seq != 5 && seq != 7, "ann", "moved", seq)
		}
	})
}
