package trust

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
)

// A Ledger is the set of statements that the authority has made since tickets were issued: that a guest has used a
// ticket, and that a guest or a ticket is forgotten. It only grows, and every entry is signed, so any member may pass
// it on, in any order, and all who have the same entries draw the same conclusions. It is safe for concurrent use.
type Ledger struct {
	credential Credential
	changed    chan struct{}

	mu        sync.Mutex
	entries   map[entry][]byte // with their signed encoding
	uses      map[name][]entry // by ticket, in the order in which they count, one for each guest
	forgotten map[name]watched // also has those that are only watched
}

// An entry says that a guest has asked to use a ticket, at a peer that knew of Turn-1 others. With Turn 0 it says
// that the guest, which may also be the name of a ticket, is forgotten.
type entry struct {
	Guest, Ticket name
	Turn          uint16
}

// EntryBytes is the size of a signed entry.
const EntryBytes = 4 + 4 + 2 + ed25519.SignatureSize

// watched is a context that ends when a guest is forgotten.
type watched struct {
	context.Context
	end context.CancelFunc
}

// ErrForgotten reports that the owner has shut a guest out.
var ErrForgotten = errors.New("the owner of the run has shut this guest out")

func newLedger(c Credential) *Ledger {
	return &Ledger{
		credential: c, changed: make(chan struct{}, 1),
		entries: make(map[entry][]byte), uses: make(map[name][]entry), forgotten: make(map[name]watched),
	}
}

// Changed delivers a value after entries were added.
func (l *Ledger) Changed() <-chan struct{} { return l.changed }

// Encode returns all entries, for Merge.
func (l *Ledger) Encode() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Concat(slices.SortedFunc(maps.Values(l.entries), bytes.Compare)...)
}

// Merge adds the entries of another ledger. It stops at the first that the authority has not signed.
func (l *Ledger) Merge(b []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for text := range slices.Chunk(b, EntryBytes) {
		var e entry
		if _, err := binary.Decode(text, binary.BigEndian, &e); err == nil && bytes.Equal(l.entries[e], text) {
			continue
		}
		if len(text) != EntryBytes || !signed(l.credential.authority, "ledger", text) {
			return errors.New("an entry is not signed by the owner of this run")
		}
		l.add(e, bytes.Clone(text))
	}
	return nil
}

// state signs an entry and adds it. Signatures are deterministic, so peers that state the same agree.
func (l *Ledger) state(e entry) {
	if l.entries[e] == nil {
		text, _ := binary.Append(nil, binary.BigEndian, e) // of a fixed size
		l.add(e, append(text, sign(l.credential.signer, "ledger", text)...))
	}
}

func (l *Ledger) add(e entry, text []byte) {
	l.entries[e] = text
	select {
	case l.changed <- struct{}{}:
	default:
	}
	if e.Turn == 0 {
		l.watch(e.Guest).end()
		return
	}
	all := append(l.uses[e.Ticket], e)
	slices.SortFunc(all, func(a, b entry) int {
		return cmp.Or(cmp.Compare(a.Turn, b.Turn), bytes.Compare(a.Guest[:], b.Guest[:]))
	})
	seen := make(map[name]bool, len(all))
	l.uses[e.Ticket] = slices.DeleteFunc(all, func(e entry) (twice bool) {
		twice, seen[e.Guest] = seen[e.Guest], true
		return twice
	})
}

func (l *Ledger) watch(guest name) watched {
	w, ok := l.forgotten[guest]
	if !ok {
		w.Context, w.end = context.WithCancel(context.Background())
		l.forgotten[guest] = w
	}
	return w
}

// Forgotten reports whether the peer with an ID belongs to a guest that is shut out.
func (l *Ledger) Forgotten(id string) bool { return l.Proof(id) != nil }

// Proof returns the entry that shuts out the peer with an ID, for Merge; nil: there is none.
func (l *Ledger) Proof(id string) []byte {
	guest, ok := parseName(GuestOf(id))
	if !ok {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.entries[entry{Guest: guest}]
}

// AfterForget calls f in a goroutine of its own when the peer with an ID is shut out, unless stop was called before.
func (l *Ledger) AfterForget(id string, f func()) (stop func() bool) {
	guest, ok := parseName(GuestOf(id))
	if !ok {
		return func() bool { return true }
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return context.AfterFunc(l.watch(guest), f)
}

// Forget shuts a guest out. It could come back under another name, with its ticket or with a credential that it has
// fetched before; so Forget also voids the ticket, and shuts out its other users but those that are present.
func (l *Ledger) Forget(guest string, present []string) error {
	who, ok := parseName(guest)
	switch {
	case l.credential.Guest != "":
		return errors.New("only the owner of a run may shut guests out")
	case !ok:
		return fmt.Errorf("%q is not the name of a guest, which is the part of its peers' IDs after the @", guest)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	known := false
	for ticket, all := range l.uses {
		if !slices.ContainsFunc(all, func(e entry) bool { return e.Guest == who }) {
			continue
		}
		known = true
		l.state(entry{Guest: ticket})
		for _, e := range all {
			if !slices.Contains(present, e.Guest.String()) {
				l.state(entry{Guest: e.Guest})
			}
		}
	}
	if !known && !slices.Contains(present, guest) {
		return fmt.Errorf("the run knows no guest %s", guest)
	}
	l.state(entry{Guest: who})
	return nil
}

// use records that a guest uses a ticket, if there is a use left, and returns whether the guest may. It is idempotent.
// With look it records nothing.
func (l *Ledger) use(t Terms, guest name, look bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	limit, all := cmp.Or(t.Uses, MaxUses), l.uses[t.name]
	turn := slices.IndexFunc(all, func(e entry) bool { return e.Guest == guest })
	switch {
	case turn >= limit || turn < 0 && len(all) >= limit:
		return ErrUsed
	case l.entries[entry{Guest: t.name}] != nil:
		return ErrVoid
	case turn < 0 && !look:
		l.state(entry{guest, t.name, uint16(len(all) + 1)})
	}
	return nil
}
