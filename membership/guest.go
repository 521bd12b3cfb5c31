package membership

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/trust"
	"go.uber.org/zap"
)

// Guests: the peers of those who have come by a ticket and lack the secret. This file has what a program may ask
// about them, and what a node does when the owner forgets one. Package trust has the keys, and the ledger of used
// tickets and forgotten guests. Gossip spreads that ledger: memberlist merges it with its own state.

// Guests is the part of a Config that is about guests.
type Guests struct {
	// Requests lists those that Config.Control serves to any guest, as "GET /status". Default: none.
	Requests []string
	// Ledger names a file that keeps which tickets are used and which guests are forgotten, for later
	// runs with the same Secret and Run. Peers may share it. Default: that is kept while any peer lives.
	Ledger string
}

// A Credential describes the holder of a Config.Secret.
type Credential struct {
	Invited bool   // it has come by a ticket of Invite
	Run     string // if so, the run that the ticket was for
	Guest   string // its name, if it is a guest; "": it is the owner
}

// CredentialOf describes the holder of a secret, or of a result of Ticket.Redeem.
func CredentialOf(secret []byte) Credential {
	c := trust.Parse(secret, "")
	return Credential{c.Invited, c.Run, c.Guest}
}

// ID returns the ID that Start gives a peer of the holder for a Config.ID: that of a guest's peer ends in "@" and the
// guest's name.
func (c Credential) ID(id string) string { return trust.ID(id, c.Guest) }

// GuestOf returns the name of the guest to which the peer with an ID belongs, or "" if it is the owner's. No guest
// can use another's IDs, or the owner's.
func GuestOf(id string) string { return trust.GuestOf(id) }

// LinkKeys returns two keys for the handshakes of links: one that only the holders of this secret know, and one that
// all members of the run know. The second proves no identity, so such a link needs [TLS].
func LinkKeys(secret []byte, run string) (own, shared []byte) {
	c := trust.Parse(secret, run)
	return c.Private("links"), c.Shared("links")
}

// ErrForgotten reports that the owner has shut out the guest to which this peer belongs.
var ErrForgotten = trust.ErrForgotten

// Forget shuts a guest out for good: its peers leave the view, even if they were needed for a quorum, and no member
// talks to them any more. The ticket with which it came is void, and its other users that have no peer in the view
// are shut out too. Only the owner's peers can forget. Forget returns when the members that answer before ctx ends
// know; the others learn it by gossip.
func (n *Node) Forget(ctx context.Context, guest string) error {
	var present, others []string
	for _, p := range n.members() {
		present = append(present, GuestOf(p.ID))
		if p.ID != n.cfg.ID && GuestOf(p.ID) != guest {
			others = append(others, p.Addr)
		}
	}
	if err := n.ledger().Forget(guest, present); err != nil {
		return fmt.Errorf("membership: %w", err)
	}
	n.gossip.port.compare(ctx, others)
	return n.ledger().Forget(guest, present) // with the uses that other peers have given out until now
}

// Forgotten reports whether the peer with an ID belongs to a guest that is shut out.
func (n *Node) Forgotten(id string) bool { return n.ledger().Forgotten(id) }

func (n *Node) ledger() *trust.Ledger { return n.gossip.port.self.Ledger }

// members returns those of the newest view.
func (n *Node) members() []Peer {
	n.mu.Lock()
	defer n.mu.Unlock()
	return peersOf(n.newest.Members())
}

const (
	compareTimeout = 1500 * time.Millisecond // while a ticket's holder waits
	maxCompared    = 16                      // peers at a time
)

// compareUses merges the ledger with those of the owner's first peers, before a ticket is answered.
func (n *Node) compareUses() {
	var owners []string
	all := n.members()
	if len(all) == 0 { // this peer is a newcomer
		n.gossip.mu.Lock()
		for id, addr := range n.gossip.known {
			all = append(all, Peer{ID: id, Addr: addr})
		}
		n.gossip.mu.Unlock()
	}
	for _, p := range all {
		if p.ID != n.cfg.ID && GuestOf(p.ID) == "" && len(owners) < maxCompared {
			owners = append(owners, p.Addr)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), compareTimeout)
	defer cancel()
	n.gossip.port.compare(ctx, owners)
}

// compare exchanges ledgers with the members at some addresses, and returns when all have answered or failed, or ctx
// ends. Each merges before it answers, which memberlist's exchange does not promise.
func (p *port) compare(ctx context.Context, addrs []string) {
	var asking sync.WaitGroup
	defer asking.Wait()
	room := make(chan struct{}, maxCompared)
	for _, addr := range addrs {
		room <- struct{}{}
		asking.Go(func() {
			defer func() { <-room }()
			s, _, err := p.relay.Dial(ctx, addr, hello.Ledger)
			if err == nil {
				defer s.Close()
				err = hello.Within(ctx, s, func() error { return cmp.Or(p.writeLedger(s), p.readLedger(s)) })
			}
			if err != nil {
				p.log.Debug("gossip: cannot compare the list of used tickets and forgotten guests with another peer", zap.String("with", addr), zap.Error(err))
			}
		})
	}
}

// maxLedger bounds a ledger on a stream, where it is sealed and follows its size in 4 bytes.
const maxLedger = 16 << 20

func (p *port) writeLedger(w io.Writer) error {
	sealed := p.self.Seal(forLedger, p.self.Ledger.Encode())
	_, err := w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(sealed))), sealed...))
	return err
}

func (p *port) readLedger(r io.Reader) error {
	var size uint32
	if err := binary.Read(r, binary.BigEndian, &size); err != nil {
		return err
	}
	sealed, err := io.ReadAll(io.LimitReader(r, min(int64(size), maxLedger)))
	if err != nil {
		return err
	}
	_, _, entries, err := p.self.Open(sealed)
	if err != nil {
		return err
	}
	return p.self.Ledger.Merge(entries)
}

// evict asks for a view without the peers of forgotten guests. No member hears them any more, so they count as dead.
// Views that they decide among themselves are no concern of the run.
func (l *loop) evict() {
	if l.Forgotten(l.cfg.ID) {
		l.publish(l.agreement.Status().View, fmt.Errorf("membership: %w", ErrForgotten))
		return
	}
	v := l.agreement.Status().View
	for _, p := range v.Members() {
		if l.Forgotten(p.ID) {
			l.agreement.MarkDeadInView(v.Epoch, []string{p.ID})
		}
	}
}

// Guests.Ledger is a file with one entry a line, in base64. The peers of a host append to it what it lacks.

// loadLedger merges the entries in a file into a ledger, and returns the file's text. It skips lines that are
// incomplete, or of another run.
func loadLedger(l *trust.Ledger, file string) ([]byte, error) {
	text, err := os.ReadFile(file)
	if file == "" || errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, line := range bytes.Fields(text) {
		if entry, err := base64.StdEncoding.AppendDecode(nil, line); err == nil {
			_ = l.Merge(entry)
		}
	}
	return text, err
}

// saveLedger appends the entries that a file lacks.
func saveLedger(l *trust.Ledger, file string) error {
	text, err := loadLedger(l, file)
	if file == "" || err != nil {
		return err
	}
	var missing []byte
	for entry := range slices.Chunk(l.Encode(), trust.EntryBytes) {
		if line := base64.StdEncoding.AppendEncode(nil, entry); !bytes.Contains(text, line) {
			missing = append(append(missing, '\n'), line...) // the last line may be incomplete
		}
	}
	if missing == nil {
		return nil
	}
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(missing)
	return errors.Join(err, f.Sync(), f.Close())
}

// followLedger applies and saves each change of the ledger, until the node is closed.
func (n *Node) followLedger() {
	for closed := false; !closed; {
		select {
		case <-n.ledger().Changed():
		case <-n.quit:
			if closed = true; len(n.ledger().Changed()) == 0 {
				return
			}
		}
		n.call((*loop).evict)
		save := func() error { return saveLedger(n.ledger(), n.cfg.Guests.Ledger) }
		if err := slowFileOf(n.cfg.Guests.Ledger).do(ledgerWait, save); err != nil {
			n.log.Warn("used tickets and forgotten guests are not saved, so a new run with this secret would let them in", zap.Error(err))
		}
	}
}
