package definitions

// replaceOmitted returns the records that keep a start from losing or exposing messages when the files no longer have a
// kind. The broker may have been started without its configuration by mistake.
func (s *Store) replaceOmitted(kind Kind, file string) (records []*record) {
	log := s.opts.Logger.With("kind", kind, "file", file)
	switch kind {
	case KindUser, KindAccessKey, KindPermission:
		log.Warn("access rules that came from a file are no longer configured, and do not apply; " +
			"their check stays on until 'broker store disable-check'")
		// Any removed entry keeps the check on, and no real one has an empty name.
		records = append(records, s.newRecord(Entry{Key: Key{Kind: kind}}))
	case KindRole:
		log.Warn("access rules that came from a file are no longer configured, and do not apply")
	}
	return records
}

// newRecord returns the record of an entry that needs no encryption, with the next version.
func (s *Store) newRecord(e Entry) *record {
	e.Version, e.Time = s.nextVersion()
	r := &record{Entry: e}
	r.setEncoded(Encode(r))
	return r
}
