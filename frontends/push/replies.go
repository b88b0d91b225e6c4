package push

// Replies is a queue of responses that complete in any order but must be sent in request order. The zero value is an
// empty queue. The caller is responsible for locking and for limiting the queue's length.
type Replies[T any] struct {
	ring       []replySlot[T] // the length is zero or a power of two
	head, tail uint64         // positions of the oldest reply and of the next one to be reserved
}

type replySlot[T any] struct {
	reply    T
	complete bool
}

func (r *Replies[T]) slot(ticket uint64) *replySlot[T] { return &r.ring[ticket&uint64(len(r.ring)-1)] }

// Len returns the number of replies that have not been popped.
func (r *Replies[T]) Len() int { return int(r.tail - r.head) }

// Reserve appends a reply whose result is not known yet. It returns the reply's position in the queue, called a ticket.
// Pass the ticket to Complete when the result is known.
func (r *Replies[T]) Reserve(reply T) (ticket uint64) {
	if r.Len() == len(r.ring) {
		old := *r
		r.ring = make([]replySlot[T], max(2, 2*len(r.ring)))
		for n := r.head; n < r.tail; n++ {
			*r.slot(n) = *old.slot(n)
		}
	}
	r.slot(r.tail).reply = reply
	r.tail++
	return r.tail - 1
}

// Complete marks a reserved reply as ready and returns it, so the caller can fill in the result. The pointer
// is valid until the next Reserve or Pop.
func (r *Replies[T]) Complete(ticket uint64) *T {
	s := r.slot(ticket)
	s.complete = true
	return &s.reply
}

// Pop removes and returns the oldest reply if it is complete.
func (r *Replies[T]) Pop() (reply T, ok bool) {
	if r.Len() == 0 || !r.slot(r.head).complete {
		return reply, false
	}
	s := r.slot(r.head)
	reply = s.reply
	*s = replySlot[T]{}
	r.head++
	return reply, true
}
