package definitions

import (
	"cmp"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"

	"github.com/go-json-experiment/json"
)

// baselineFile is the file in a cluster node's data directory that holds its baseline.
const baselineFile = "definitions.json"

// tracker keeps a cluster node's baseline, and finds the edits that the writer has not acknowledged.
type tracker struct {
	log *slog.Logger

	mu       sync.Mutex
	save     func([]byte) error // nil until the data directory is locked
	baseline baseline
	files    fileEntries
	dirty    bool // the baseline is not saved
	failing  bool // the last attempt to save it failed
	settled  bool // the node has nothing to submit
}

// readBaseline returns nil if the file is missing or unreadable.
func readBaseline(path string, log *slog.Logger) []byte {
	saved, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot read the baseline of the files; edits since the last run do not apply", "error", err)
	}
	return saved
}

// open compares the files with the baseline of the last run, which may be nil.
func (t *tracker) open(saved []byte, save func([]byte) error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.save = save
	var last baseline
	if err := json.Unmarshal(saved, &last); err == nil && last.Entries != nil {
		t.baseline, t.dirty = last, false
	} else if saved != nil {
		t.log.Warn("the baseline of the files is damaged; edits since the last run do not apply")
	}
	t.observeLocked()
}

// observe records the current files. The argument known is the latest version that the node has.
func (t *tracker) observe(files fileEntries, known uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.files, t.baseline.Known = files, max(t.baseline.Known, known)
	t.observeLocked()
}

func (t *tracker) observeLocked() {
	for kind, entries := range t.files {
		t.dirty = t.baseline.observe(kind, entries) || t.dirty
	}
	t.settled = false
	t.saveLocked()
}

// saveLocked only logs a failure, because a node must start and revoke on a full disk. An outdated baseline repeats
// edits after a restart, which the rule recognizes.
func (t *tracker) saveLocked() {
	if !t.dirty || t.save == nil {
		return
	}
	err := t.save(Encode(t.baseline))
	if err != nil && !t.failing {
		t.log.Warn("cannot save the baseline of the files", "error", err)
	}
	t.dirty, t.failing = err != nil, err != nil
}

// trial returns a copy that saves nothing.
func (t *tracker) trial() *tracker {
	t.mu.Lock()
	defer t.mu.Unlock()
	b := baseline{Known: t.baseline.Known, Entries: map[Kind]map[string]tracked{}}
	for kind, all := range t.baseline.Entries {
		b.Entries[kind] = maps.Clone(all)
	}
	return &tracker{baseline: b}
}

// unsettle makes the next call of submission compare the files with the records again.
func (t *tracker) unsettle() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.settled = false
}

// submission holds the entries that a node asks the writer to take from its files.
type submission struct {
	Seeds map[Kind][]edit `json:"seeds,omitempty"` // all entries of the kinds that are not seeded
	Edits []edit          `json:"edits,omitempty"`
	// Repairs are unchanged entries whose file has a new path, or whose stored secret cannot be decrypted.
	Repairs []edit `json:"repairs,omitempty"`
}

func (s submission) empty() bool { return len(s.Seeds)+len(s.Edits)+len(s.Repairs) == 0 }

// submission compares the files with a node's records.
func (t *tracker) submission(records *table, self *Cluster) (out submission) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.settled {
		return out
	}
	out.Seeds = map[Kind][]edit{}
	for kind, entries := range t.files {
		seeded, path := records.seeded(kind), t.files.path(kind)
		if !seeded && self.Witness {
			continue // its files may hold only its own admins
		} else if !seeded {
			out.Seeds[kind] = nil
		}
		for name, from := range t.baseline.Entries[kind] {
			e, r := edit{entries[name].Entry, from}, records.record(Key{kind, name})
			if e.Removed() {
				e.Key, e.Source = Key{kind, name}, Source{File: cmp.Or(path, "a file"), Node: self.Node}
			} else if !seeded {
				out.Seeds[kind] = append(out.Seeds[kind], e)
			}
			if len(from.Pending) > 0 {
				out.Edits = append(out.Edits, e)
			} else if needsRepair(r, e) {
				out.Repairs = append(out.Repairs, e)
			}
		}
	}
	slices.SortFunc(out.Edits, func(a, b edit) int { return a.compare(b.Key) })
	t.settled = out.empty()
	return out
}

// needsRepair reports whether the unchanged entry of a file improves on its record, which may be nil.
func needsRepair(r *record, e edit) bool {
	if !r.exists() || e.Removed() {
		return false
	}
	if r.current().Print == e.From.Print {
		return r.unreadable() || r.Source.Node == e.Source.Node && r.Source.File != e.Source.File
	}
	return r.unreadable() && !r.had(e.From.Print)
}

// acknowledge records the outcome of each edit.
func (t *tracker) acknowledge(edits []edit, outcomes []outcome, known uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, e := range edits {
		t.baseline.acknowledge(e, outcomes[i])
		t.dirty = true
		if refusal := outcomes[i].Refusal; refusal != "" && i < maxReported {
			t.log.Warn("edit of a file not applied", "kind", e.Kind, "name", e.Name, "file", e.Source.File, "reason", refusal)
		}
	}
	t.dirty = t.dirty || t.baseline.Known == 0 // or a new node that crashes would seem never to have had contact
	t.baseline.Known = known
	t.saveLocked()
}

// close saves the latest version that the node has had, against which edits are judged that are made while it is stopped.
func (t *tracker) close(known uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.baseline.Known, t.dirty = max(t.baseline.Known, known), true
	t.saveLocked()
	t.save = nil
}
