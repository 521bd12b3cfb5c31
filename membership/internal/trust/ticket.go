package trust

import (
	"bytes"
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/hpke"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/membership/handshake"
)

// A ticket is its Terms, and a key that the owner derives from them and the secret. Its holder redeems it with two
// messages, which a handshake under that key authenticates:
//
//	holder                                              peer of the owner
//	  | request: terms, a new X25519 key, the guest's key --> |
//	  | <-- answer: the credential, encrypted to the new key  |
//
// The encryption is HPKE (RFC 9180). Both ends discard their X25519 keys, and the private part of the guest's key
// never travels. So a recording is of no use to whoever gets the ticket or the secret later.

// Terms say what a ticket is good for.
type Terms struct {
	Until int64 // Unix time at which it expires
	Role  byte  // Owner or Guest
	Uses  int   // 0: MaxUses

	name      name
	authority [12]byte // a hash of it, so that another holder of the ticket cannot pose as the run
}

// The roles that a ticket gives.
const (
	Owner = 'o'
	Guest = 'g'
)

// MaxUses is how often a ticket can be used. Each use is an entry in the Ledger of every peer.
const MaxUses = 1000

const termsBytes = 1 + 2 + 4 + 12

// The reasons for which a ticket is refused.
var (
	ErrUsed = errors.New("the ticket has been used as often as it may be")
	ErrVoid = errors.New("the ticket is void, since the owner has shut out a guest that came with it")
)

// Invite returns the terms of a new ticket.
func (c Credential) Invite(until int64, role byte, uses int) Terms {
	t := Terms{Until: until, Role: role, Uses: uses, authority: fingerprint(c.authority)}
	rand.Read(t.name[:]) // never fails
	return t
}

func fingerprint(key ed25519.PublicKey) [12]byte {
	sum := sha256.Sum256(key)
	return [12]byte(sum[:])
}

// Encode returns the terms without Until.
func (t Terms) Encode() []byte {
	return slices.Concat(binary.BigEndian.AppendUint16([]byte{t.Role}, uint16(t.Uses)), t.name[:], t.authority[:])
}

// ParseTerms is the inverse of Encode.
func ParseTerms(until int64, b []byte) (t Terms, ok bool) {
	if len(b) != termsBytes || b[0] != Owner && b[0] != Guest {
		return Terms{}, false
	}
	return Terms{until, b[0], int(binary.BigEndian.Uint16(b[1:])), name(b[3:]), [12]byte(b[7:])}, true
}

// TicketKey returns the key of a ticket. What it returns to a guest fits no ticket.
func (c Credential) TicketKey(t Terms) []byte {
	secret := c.secret
	if c.Guest != "" {
		secret = c.Private("no ticket")
	}
	return DeriveKey(DeriveKey(secret, "ticket", c.Run), fmt.Sprint(t.Until)+string(t.Encode()), c.Run)
}

// A Request is the holder's message.
type Request struct {
	Terms
	visit     bool // the holder only wants to look at the run, which counts as no use
	recipient hpke.PublicKey
	guest     ed25519.PublicKey
}

var kem = hpke.DHKEM(ecdh.X25519())

// A Holder is the state of one who redeems a ticket. It may ask several peers, and counts as one use.
type Holder struct {
	request Request
	opener  hpke.PrivateKey
	guest   ed25519.PrivateKey
}

// NewHolder makes the keys for a redemption. With visit the credential is only good for looking at the run, and only
// as long as the ticket.
func NewHolder(t Terms, visit bool) *Holder {
	opener, _ := kem.GenerateKey()                 // never fails
	public, private, _ := ed25519.GenerateKey(nil) // likewise
	return &Holder{Request{t, visit, opener.PublicKey(), public}, opener, private}
}

// Request returns the holder's message, without Until.
func (h *Holder) Request() []byte {
	r, visit := h.request, byte(0)
	if r.visit {
		visit = 1
	}
	return slices.Concat([]byte{visit}, r.recipient.Bytes(), r.guest, r.Terms.Encode())
}

// ParseRequest is the inverse of Holder.Request.
func ParseRequest(until int64, b []byte) (r Request, ok bool) {
	const fixed = 1 + 2*keyBytes
	if len(b) < fixed || b[0] > 1 {
		return r, false
	}
	recipient, err := kem.NewPublicKey(b[1 : 1+keyBytes])
	t, ok := ParseTerms(until, b[fixed:])
	return Request{t, b[0] == 1, recipient, b[1+keyBytes : fixed]}, ok && err == nil
}

// guestName returns the name of a request's sender. Only the owner can compute it, so nobody can choose a name. It
// covers both keys: who repeats a recorded request, and so passes for its sender, cannot read the answer.
func (k *Keys) guestName(r Request) name {
	return name(k.Private("guest " + string(r.guest) + string(r.recipient.Bytes())))
}

// Use enters a request into the Ledger, once its sender has proved that it has the ticket. If it reports that this
// is a use, the caller must merge its ledger with those of the owner's other peers, in both directions, before
// it calls Answer. The ledger then has all requests that come before this one, since any later one gets a higher turn.
// Peers that cannot reach each other each give out all uses.
func (k *Keys) Use(r Request) (counts bool) {
	_ = k.Ledger.use(r.Terms, k.guestName(r), r.visit) // Answer tells a refusal
	return !r.visit
}

// The first byte of an answer that is no credential.
const (
	answerUsed = 'u'
	answerVoid = 'v'
)

// Answer returns the message for the holder, after Use. session identifies the handshake.
func (k *Keys) Answer(r Request, session []byte) ([]byte, error) {
	guest, text := k.guestName(r), handshake.AppendName([]byte(magic), k.Run)
	switch refusal := k.Ledger.use(r.Terms, guest, true); {
	case refusal == ErrUsed:
		text = []byte{answerUsed}
	case refusal != nil:
		text = []byte{answerVoid}
	case r.visit: // it has the name of the ticket, and so is forgotten with that
		text = slices.Concat(text, []byte{Guest}, k.authority, k.Hello, make([]byte, keyBytes), grant{r.name, r.Until, r.guest}.signedBy(k.signer))
	case r.Role == Guest:
		text = slices.Concat(text, []byte{Guest}, k.authority, k.Hello, k.gossip, grant{guest, 0, r.guest}.signedBy(k.signer))
	default:
		text = slices.Concat(text, []byte{Owner}, k.secret)
	}
	return hpke.Seal(r.recipient, hpke.HKDFSHA256(), hpke.AES256GCM(), session, text)
}

var errAnswer = errors.New("the answer is not from the run that issued the ticket")

// Finish returns the credential in an answer, for Parse.
func (h *Holder) Finish(answer, session []byte) ([]byte, error) {
	text, err := hpke.Open(h.opener, hpke.HKDFSHA256(), hpke.AES256GCM(), session, answer)
	switch {
	case err != nil:
		return nil, errAnswer
	case bytes.Equal(text, []byte{answerUsed}):
		return nil, ErrUsed
	case bytes.Equal(text, []byte{answerVoid}):
		return nil, ErrVoid
	}
	r := h.request
	asGuest := r.visit || r.Role == Guest
	if asGuest {
		text = append(text, h.guest.Seed()...)
	}
	switch c := Parse(text, ""); {
	case !c.Invited || asGuest != (c.Guest != "") || fingerprint(c.authority) != r.authority:
		return nil, errAnswer
	case asGuest && (!signed(c.authority, "grant", c.grant) || !parseGrant(c.grant).key.Equal(r.guest)):
		return nil, errAnswer
	}
	return text, nil
}
