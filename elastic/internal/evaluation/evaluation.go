// Package evaluation is the state machine of elastic.Group.Sum: it decides which peer computes which batch of an
// evaluation, and adds up the results so that each batch counts once. It does no I/O.
//
// The peers of a ring hold a session of rounds. In each round every peer computes some of the batches that it was
// assigned, and then all peers receive the Message of every peer. They draw the same conclusions from these, and
// divide the remaining batches again. So a fast peer computes more batches than a slow one.
//
// If the ring breaks, some peers may have completed a round that others have not. The next session therefore begins with
// the most advanced total that any peer has, and adds the results of a peer only if none of their batches is in it.
//
// A peer that has not asked for a sum still takes part in the rounds, and keeps the total in case it asks later.
package evaluation

import (
	"cmp"
	"maps"
	"slices"
)

// A Key identifies a sum among the peers.
type Key struct {
	// Steps is the number of training steps before the sum.
	Steps uint64
	// Name distinguishes the places in a program that ask for sums.
	Name string
	// Ordinal counts the earlier sums with the same Steps and Name.
	Ordinal int
	// Count is the number of samples, and Batch the number in one batch.
	Count, Batch int
	// BySets is set if each named set has samples of its own. The peers then compute the total outside of the Session,
	// as one batch, and call Book.Settle.
	BySets bool `json:",omitempty"`
}

func (k Key) batches() int { return (k.Count-1)/k.Batch + 1 }

// A Book holds the sums that one peer knows of. The zero value is ready for use.
type Book struct {
	pages map[Key]*page
}

// A page is the progress of one sum.
type page struct {
	agreed Part // the total after the last round
	own    Part // computed by this peer since then
}

func (b *Book) page(k Key) *page {
	if b.pages == nil {
		b.pages = map[Key]*page{}
	}
	if b.pages[k] == nil {
		b.pages[k] = &page{}
	}
	return b.pages[k]
}

// Total returns the result of a sum, and whether it is complete.
func (b *Book) Total(k Key) (Result, bool) {
	agreed := b.page(k).agreed
	return agreed.Result, agreed.Batches.count() == k.batches()
}

// Add records the result of a batch that this peer has computed.
func (b *Book) Add(k Key, batch int, r Result) error {
	return b.page(k).own.add(Part{Batches: Spans{{batch, batch + 1}}, Result: r})
}

// Settle records the total of a sum by sets.
func (b *Book) Settle(k Key, total Result) {
	b.page(k).agreed = Part{Batches: Spans{{0, 1}}, Result: total}
}

// Forget drops the sums that were made before a number of steps.
func (b *Book) Forget(steps uint64) {
	maps.DeleteFunc(b.pages, func(k Key, _ *page) bool { return k.Steps < steps })
}

// A Session is one peer's part in the rounds on one ring.
type Session struct {
	book   *Book
	wants  *Key // nil if this peer only attends, or has its total
	about  *Key // the sum of the next round; nil if it is not known yet
	merged bool // all peers have the same total of that sum so far
}

// Open begins a session. wants is nil on a peer that has not asked for a sum.
func (b *Book) Open(wants *Key) *Session {
	return &Session{book: b, wants: wants, about: wants}
}

// Message returns what this peer sends in the next round.
func (s *Session) Message() Message {
	m := Message{Wants: s.wants, About: s.about}
	if s.about == nil {
		return m
	}

	p := s.book.page(*s.about)
	m.Own = p.own
	if !s.merged {
		m.Agreed = p.agreed
	}
	return m
}

// Receive takes the messages of a round, by rank. It returns the batches that this peer may compute before the next
// round, and whether there is one. All peers get the same error and the same answer to the latter.
//
// If there are fewer batches than peers, they go to the peers from rank first on.
func (s *Session) Receive(all []Message, rank, first int) (todo Spans, more bool, err error) {
	key := earliest(all, nil)
	if key == nil {
		return nil, false, nil
	}
	if slices.ContainsFunc(all, func(m Message) bool { return !is(m.About, *key) }) {
		s.turnTo(key)
		return nil, true, nil
	}

	if err := s.merge(all, s.book.page(*key)); err != nil {
		return nil, false, err
	}
	if _, complete := s.book.Total(*key); !complete {
		return s.assign(all, *key, rank, first), true, nil
	}

	if is(s.wants, *key) {
		s.wants = nil
	}
	s.turnTo(earliest(all, key))
	return nil, s.about != nil, nil
}

// Unsettled returns the sum by sets that all peers must compute before the next round, if there is one.
func (s *Session) Unsettled() (Key, bool) {
	if !s.merged || !s.about.BySets {
		return Key{}, false
	}
	return *s.about, true
}

func (s *Session) turnTo(key *Key) {
	s.about = key
	s.merged = false
}

// earliest returns the first sum that a peer wants, apart from one, or nil. Peers that are behind are served first.
func earliest(all []Message, except *Key) (first *Key) {
	for _, m := range all {
		k := m.Wants
		if k == nil || is(except, *k) {
			continue
		}
		if first == nil || cmp.Or(cmp.Compare(k.Steps, first.Steps), cmp.Compare(k.Ordinal, first.Ordinal)) < 0 {
			first = k
		}
	}
	return first
}

func is(k *Key, want Key) bool { return k != nil && *k == want }

// merge adds the results of a round to a page, in the order of the ranks.
func (s *Session) merge(all []Message, p *page) error {
	if !s.merged {
		furthest := slices.MaxFunc(all, func(a, b Message) int { return a.Agreed.Batches.count() - b.Agreed.Batches.count() })
		p.agreed = furthest.Agreed
		s.merged = true
	}

	p.own = Part{}
	for _, m := range all {
		if p.agreed.Batches.overlaps(m.Own.Batches) {
			continue
		}
		if err := p.agreed.add(m.Own); err != nil {
			return err
		}
	}
	return nil
}

// assign divides the remaining batches evenly among the peers that want the sum, and returns those of one rank.
func (s *Session) assign(all []Message, key Key, rank, first int) Spans {
	var workers []int
	for i := range all {
		if r := (first + i) % len(all); is(all[r].Wants, key) {
			workers = append(workers, r)
		}
	}
	place := slices.Index(workers, rank)
	if place < 0 {
		return nil
	}

	left := s.book.page(key).agreed.Batches.complement(key.batches())
	each, extra := left.count()/len(workers), left.count()%len(workers)
	start := func(i int) int { return i*each + min(i, extra) }
	return left.slice(start(place), start(place+1))
}
