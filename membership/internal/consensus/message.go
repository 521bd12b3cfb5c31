package consensus

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/klauspost/compress/s2"
)

// The wire format of the agreement: JSON, compressed with Snappy if it exceeds a packet. Pack replaces
// a view (a numbered list of peers) by its difference from the previous one, and Decode validates
// everything that comes from the network.

// A Message is one message of the protocol; Kind determines which fields are set.
type Message struct {
	Kind      kind     `json:"kind"`
	Group     string   `json:"group,omitempty"` // of the sender's view; none if it has none yet
	From      string   `json:"from"`
	Addr      string   `json:"addr"`         // of the sender
	To        string   `json:"to,omitempty"` // none: whoever is at the address
	Epoch     uint64   `json:"epoch,omitempty"`
	Ballot    Ballot   `json:"ballot,omitzero"`
	Accepted  Ballot   `json:"accepted,omitzero"` // in a promise: the ballot of View
	View      *View    `json:"view,omitempty"`
	Change    *change  `json:"change,omitempty"` // in place of View
	Newcomers []Peer   `json:"newcomers,omitempty"`
	Leaving   []string `json:"leaving,omitempty"`
	Limit     int      `json:"limit,omitempty"`     // of the sender's view, when it is full
	Party     int      `json:"party,omitempty"`     // number of newcomers that join together; in noted: that wait
	Expect    int      `json:"expect,omitempty"`    // number of initial peers; in join: the sender is one of them
	Held      bool     `json:"held,omitempty"`      // in join: let the sender in only if the group has not begun
	Unwanted  bool     `json:"unwanted,omitempty"`  // the sender wants a new view
	Subtree   []span   `json:"charge,omitempty"`    // seats to which the receiver forwards this message
	Dead      []string `json:"dead,omitempty"`      // members of whose death the sender has proof
	Also      []span   `json:"also,omitempty"`      // seats of the members whose answers are merged into this one
	Steps     uint64   `json:"steps,omitempty"`     // in over
	Broken    []link   `json:"broken,omitempty"`    // in a promise: links that do not open
	Stateless []string `json:"stateless,omitempty"` // in a promise: members that lack the group's state
	Data      []byte   `json:"data,omitempty"`

	Dest  string `json:"-"` // address to send to
	whole bool   // the receiver does not know the view before View
}

// A kind says what a message is for. Any message may be lost, repeated or
// late; e is always the number of the view that is being chosen, one more than the sender's.
//
//	join      newcomer → members       let me in
//	leave     member → members         go on without me
//	renew     member → members         view e-1 is of no more use
//	prepare   proposer → members       promise to accept nothing below this Ballot
//	promise   member → proposer        I do; this I have accepted, these want in
//	accept    proposer → members       accept this view
//	accepted  member → proposer        I have
//	busy      proposer → members       my proposal advances: do not propose; see pace.go
//	refuse    member → proposer        I have promised a higher Ballot
//	decided   any → any                view e is this
//	ask       any → any                I may be behind: what is the newest view?
//	signal    any → any                a small message of the layer above
//	full      member → newcomer        there are as many peers as there may be
//	noted     member → newcomer        join acknowledged: ask less often
//	news      member → member          leave, renew and join combined, in a large view
//	over      any → any                the run has ended: see end.go
type kind string

const (
	KindJoin     kind = "join"
	kindLeave    kind = "leave"
	kindRenew    kind = "renew"
	kindPrepare  kind = "prepare"
	kindPromise  kind = "promise"
	kindAccept   kind = "accept"
	kindAccepted kind = "accepted"
	kindBusy     kind = "busy"
	kindRefuse   kind = "refuse"
	kindDecided  kind = "decided"
	kindAsk      kind = "ask"
	KindSignal   kind = "signal"
	kindFull     kind = "full"
	kindNoted    kind = "noted"
	kindNews     kind = "news"
	kindOver     kind = "over"
)

// A Ballot orders proposals for one view; ranks make those of a round distinct.
type Ballot struct {
	Round uint64 `json:"n"`
	Rank  int    `json:"r"`
}

func (b Ballot) less(c Ballot) bool {
	return b.Round < c.Round || b.Round == c.Round && b.Rank < c.Rank
}

// MaxPeers is how many members a view can have.
const MaxPeers = 1 << 14

const (
	// MaxPacket is the largest message that fits a packet, with the signatures of its sender and a relay.
	MaxPacket = 1000
	// MaxMeta is the largest size of Peer.Meta.
	MaxMeta = 1 << 10

	maxMessage = MaxPeers * (maxName + 2*MaxMeta)
	maxName    = 256
	maxRound   = 1 << 62 // so that there is always a higher one
)

var errMessage = errors.New("membership: invalid message")

// packed is the first byte of a compressed message; an uncompressed one begins with '{'. Large
// messages list many similar peers, and compress well.
const packed = 's'

// Encode returns the message in wire format.
func (m Message) Encode() []byte {
	b, err := json.Marshal(m)
	if err != nil {
		panic(fmt.Sprintf("membership: message %+v does not encode: %v", m, err))
	}
	if len(b) > MaxPacket {
		return append([]byte{packed}, s2.EncodeSnappyBetter(nil, b)...)
	}
	return b
}

// decompress returns the JSON of an encoded message.
func decompress(b []byte) ([]byte, error) {
	if len(b) > 0 && b[0] == packed {
		size, err := s2.DecodedLen(b[1:])
		if err != nil || size > maxMessage {
			return nil, fmt.Errorf("%w: cannot decompress %d bytes to %d (the limit is %d); %w", errMessage, len(b), size, maxMessage, err)
		}
		if b, err = s2.Decode(nil, b[1:]); err != nil {
			return nil, fmt.Errorf("%w: %w", errMessage, err)
		}
	}
	if len(b) > maxMessage {
		return nil, fmt.Errorf("%w: it has %d bytes, expected at most %d", errMessage, len(b), maxMessage)
	}
	return b, nil
}

// Decode parses and validates a message from the network.
func Decode(b []byte) (Message, error) {
	var m Message
	b, err := decompress(b)
	if err != nil {
		return m, err
	}
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(&m); err != nil {
		return m, fmt.Errorf("%w: %w", errMessage, err)
	}
	if d.More() {
		return m, fmt.Errorf("%w: it contains more than one JSON value", errMessage)
	}
	return m, m.validate()
}

func (m Message) validate() error {
	if m.From == "" || len(m.From) > maxName || len(m.Addr) > maxName {
		return fmt.Errorf("%w: the sender's ID %.40q is empty or too long, or its address %.40q is too long", errMessage, m.From, m.Addr)
	}
	if m.Ballot.Round > maxRound || m.Accepted.Round > maxRound {
		return fmt.Errorf("%w: one of the ballot rounds %d and %d is too large", errMessage, m.Ballot.Round, m.Accepted.Round)
	}
	if err := checkPeers(m.Newcomers); err != nil {
		return err
	}
	switch m.Kind {
	case kindAccept, kindDecided:
		if m.View == nil && m.Change == nil {
			return fmt.Errorf("%w: the %s message has no view", errMessage, m.Kind)
		}
	case KindJoin:
		if len(m.Newcomers) != 1 || m.Newcomers[0].ID != m.From {
			return fmt.Errorf("%w: the join request of %s lists %d peers, but must list only its sender", errMessage, m.From, len(m.Newcomers))
		}
	case kindLeave, kindRenew, kindPrepare, kindPromise, kindAccepted, kindBusy, kindRefuse, kindAsk, KindSignal, kindFull, kindNoted, kindNews, kindOver:
	default:
		return fmt.Errorf("%w: unknown kind %.40q", errMessage, m.Kind)
	}
	if m.Change != nil {
		return checkPeers(m.Change.Others)
	}
	if m.View == nil {
		return nil
	}
	if v := m.View; len(v.Peers) == 0 || v.Epoch == 0 || v.Epoch != m.Epoch || v.Group == "" {
		return fmt.Errorf("%w: the %s message for epoch %d has an incomplete or mismatched view: view %d of %d peers, group %.40q", errMessage, m.Kind, m.Epoch, v.Epoch, len(v.Peers), v.Group)
	}
	if q := m.View.Quarantine; q < 0 || q > quarantine || len(m.View.Prefer) > maxName {
		return fmt.Errorf("%w: the view's quarantine (%d) is out of range, or its preferred ID %.40q is too long", errMessage, q, m.View.Prefer)
	}
	if m.View.Limit < 0 {
		return fmt.Errorf("%w: the view has a negative peer limit (%d)", errMessage, m.View.Limit)
	}
	if err := checkPeers(m.View.LeftOut); err != nil {
		return err
	}
	return checkPeers(m.View.Members())
}

func checkPeers(peers []Peer) error {
	if len(peers) > MaxPeers {
		return fmt.Errorf("%w: it lists %d peers, expected at most %d", errMessage, len(peers), MaxPeers)
	}
	seen := make(ids, len(peers))
	for _, p := range peers {
		if p.ID == "" || len(p.ID) > maxName || p.Addr == "" || len(p.Addr) > maxName || len(p.Meta) > MaxMeta {
			return fmt.Errorf("%w: peer %.40q at %.40q with %d bytes of metadata has a field that is missing or too long", errMessage, p.ID, p.Addr, len(p.Meta))
		}
		if seen[p.ID] {
			return fmt.Errorf("%w: peer %q is listed twice", errMessage, p.ID)
		}
		seen[p.ID] = true
	}
	return nil
}

// A change is a view, delta-encoded against the previous one. Members of that view are referenced
// by seat (index), and only other peers are sent in full: seats past its end index Others.
type change struct {
	Base       string // the group of the view before
	Group      string `json:",omitempty"` // if it is another one
	Peers      []span
	Witnesses  []span `json:",omitempty"`
	LeftOut    []span `json:",omitempty"`
	Quarantine int    `json:",omitempty"`
	Others     []Peer `json:",omitempty"`
}

// changeOf encodes next as a delta against base.
func changeOf(base, next View) *change {
	c := &change{Base: base.Group, Quarantine: next.Quarantine}
	if next.Group != base.Group {
		c.Group = next.Group
	}
	size := len(base.Members())
	refer := func(all []Peer) []span {
		seats := make([]int, len(all))
		for i, p := range all {
			if seats[i] = base.seat(p.ID); seats[i] < 0 {
				seats[i] = size + len(c.Others)
				c.Others = append(c.Others, p)
			}
		}
		return spansOf(seats)
	}
	c.Peers, c.Witnesses, c.LeftOut = refer(next.Peers), refer(next.Witnesses), refer(next.LeftOut)
	return c
}

// apply returns the view that follows base.
func (c *change) apply(base View) (View, error) {
	if c.Base != base.Group {
		return View{}, errBase
	}
	next := View{
		Epoch: base.Epoch + 1, Group: cmp.Or(c.Group, base.Group), Prefer: base.Prefer, Limit: base.Limit,
		Quarantine: c.Quarantine,
	}
	all := slices.Concat(base.Members(), c.Others)
	var err error
	look := func(at []span) (out []Peer) {
		for _, s := range at {
			if s[0] < 0 || s[1] <= s[0] || s[1] > len(all) || len(out)+s[1]-s[0] > MaxPeers {
				err = errMessage
				return nil
			}
			out = append(out, all[s[0]:s[1]]...)
		}
		return out
	}
	next.Peers, next.Witnesses, next.LeftOut = look(c.Peers), look(c.Witnesses), look(c.LeftOut)
	return next, err
}

// Pack delta-encodes the view in a message, if the receiver knows the previous view.
func (a *member) Pack(m Message) Message {
	if m.View == nil || m.View.Epoch < 2 || m.whole {
		return m
	}
	base := a.view
	if base.Epoch != m.View.Epoch-1 {
		base = a.before
	}
	if base.Epoch != m.View.Epoch-1 || !base.has(m.To) {
		return m
	}
	if m.View.Prefer != base.Prefer || m.View.Limit != base.Limit {
		return m
	}
	m.View, m.Change = nil, changeOf(base, *m.View)
	return m
}

// errBase reports a delta against a view that this peer does not have.
var errBase = errors.New("membership: the received change applies to a different view")

// unpack is the inverse of Pack. It fails with errBase if the base view is unknown.
func (a *member) unpack(m Message) (Message, error) {
	if m.Change == nil {
		return m, nil
	}
	for _, base := range []View{a.view, a.before} {
		if base.Epoch == 0 || base.Epoch != m.Epoch-1 || base.Group != m.Change.Base {
			continue
		}
		v, err := m.Change.apply(base)
		if err != nil {
			return m, err
		}
		m.View, m.Change = &v, nil
		return m, m.validate()
	}
	return m, errBase
}
