package definitions

// Some settings turn a check on without adding an entry, as those of a login service or an admin token do. The store remembers
// that, so that a node that starts without them stays closed.

// kindExternal has an entry for each kind whose check such settings have turned on.
const kindExternal Kind = "external"

// SetExternal tells the store that this node's settings turn on the check of KindUser or KindRole, even without entries. Open
// stores that, and so does Sync on a standalone broker.
func (t *table) SetExternal(kind Kind) { t.external.Store(kind, true) }

// HasExternal reports whether SetExternal has been called for a kind.
func (t *table) HasExternal(kind Kind) bool {
	_, ok := t.external.Load(kind)
	return ok
}

// Omitted reports whether a check is on because of earlier settings that this node lacks; see SetExternal.
func (t *table) Omitted(kind Kind) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.omittedLocked(kind)
}

func (t *table) omittedLocked(kind Kind) bool {
	return t.remembersExternal(kind) && t.records[kindExternal][string(kind)] != nil && !t.HasExternal(kind)
}

// remembersExternal reports whether the settings of a kind apply to the data. In a cluster, each node has its own admin tokens.
func (t *table) remembersExternal(kind Kind) bool { return kind == KindUser || !t.clustered }

// rememberExternal stores the calls of SetExternal. The caller is the writer, and holds s.writing.
func (s *Store) rememberExternal() error {
	var batch []*record
	for _, kind := range []Kind{KindUser, KindRole} {
		key := Key{kindExternal, string(kind)}
		if s.HasExternal(kind) && s.remembersExternal(kind) && s.record(key) == nil {
			r := &record{Entry: Entry{Key: key, Version: seedVersion}}
			r.setEncoded(Encode(r))
			batch = append(batch, r)
		}
	}
	return s.publish(batch, true)
}
