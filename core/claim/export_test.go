package claim

import "time"

// ReservationTTL is how long a reservation lasts without a session.
const ReservationTTL = reservationTTL

// LimitReservations sets the limit on reservations per user, for one space in the table that s belongs to. Call it
// before the space is used.
func LimitReservations(s Session, space string, limit int) {
	t := s.(*session).table
	t.reservations[space] = &reservations{store: t.store, prefix: space, limit: limit}
}

// AgeReservations ages the reservations of one space. Sleeping instead would run the engine's timers for a whole day of
// fake time.
func AgeReservations(s Session, space string, d time.Duration) {
	for _, r := range s.(*session).table.reservations[space].byID {
		r.idleSince = r.idleSince.Add(-d)
	}
}
