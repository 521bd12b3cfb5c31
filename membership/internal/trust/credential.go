// Package trust says who is who in a run: the owner, who has the run's secret, and guests, who have come by a
// ticket. It has no clock, socket or goroutine.
//
//	secret ──▶ authority ──┬── certifies ──────────────────────────▶ the key of the owner's peer "p0-1a2b"
//	                       └── grants ──▶ a guest's key ── certifies ─▶ the key of its peer "laptop-3c4d@9c41d07e"
//
// The authority is an Ed25519 key that is derived from the secret. A guest's key certifies only IDs that end in the
// guest's name, so an ID says whose peer it is. Guests also get two symmetric keys, which keep strangers out and
// gossip private, and prove no identity.
//
//	credential.go  what the owner and a guest hold
//	keys.go        the key of one peer: signatures, packets and TLS
//	ticket.go      how a ticket becomes a credential
//	ledger.go      which tickets are used, and which guests are forgotten
package trust

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/membership/handshake"
)

// A Credential admits peers and tools to a run. Its encoding takes the place of the secret wherever that is passed on.
type Credential struct {
	Run     string
	Guest   string // its name; "": the owner
	Invited bool   // it has come by a ticket
	Hello   []byte // the key of the handshake at the gossip port

	secret    []byte // nil for a guest
	gossip    []byte // zeros for a visitor
	authority ed25519.PublicKey
	signer    ed25519.PrivateKey // the authority, or the guest's key
	grant     []byte             // nil for the owner
}

// The owner's credential is the secret itself. One that came by a ticket is
//
//	| magic | run | 'o' | secret |
//	| magic | run | 'g' | authority | hello key | gossip key | grant | seed of the guest's key |
const (
	magic    = "ringrun\x00invited\x00"
	keyBytes = 32 // of a symmetric key, a public key and a seed
)

// Parse reads a credential. Any bytes that no ticket has given are the secret. An empty run stands for the one that
// the credential names, if it does.
func Parse(b []byte, run string) Credential {
	body, invited := bytes.CutPrefix(b, []byte(magic))
	named, body := handshake.CutName(body)
	if invited && run == "" {
		run = named
	}
	switch {
	case !invited || len(body) == 0:
	case body[0] == 'o':
		c := owner(body[1:], run)
		c.Invited = true
		return c
	case body[0] == 'g' && len(body) == 1+4*keyBytes+grantBytes:
		keys, rest := body[1:1+3*keyBytes], body[1+3*keyBytes:]
		return Credential{
			Run: run, Guest: parseGrant(rest).name.String(), Invited: true,
			authority: keys[:keyBytes], Hello: keys[keyBytes : 2*keyBytes], gossip: keys[2*keyBytes:],
			grant: rest[:grantBytes], signer: ed25519.NewKeyFromSeed(rest[grantBytes:]),
		}
	}
	return owner(b, run)
}

func owner(secret []byte, run string) Credential {
	authority := ed25519.NewKeyFromSeed(DeriveKey(secret, "authority", run))
	return Credential{
		Run: run, Hello: DeriveKey(secret, "hello", run), secret: secret, gossip: DeriveKey(secret, "gossip", run),
		authority: authority.Public().(ed25519.PublicKey), signer: authority,
	}
}

// DeriveKey makes the key for one purpose of one run out of another key.
func DeriveKey(key []byte, purpose, run string) []byte {
	m := hmac.New(sha256.New, key)
	fmt.Fprintf(m, "ringrun membership %s\x00%s", purpose, run)
	return m.Sum(nil)
}

// Shared returns a key that all members know, guests too.
func (c Credential) Shared(purpose string) []byte { return DeriveKey(c.gossip, purpose, c.Run) }

// Private returns a key that only the holders of this credential know.
func (c Credential) Private(purpose string) []byte {
	return DeriveKey(c.signer.Seed(), purpose, c.Run)
}

// A name identifies a guest or a ticket.
type name [4]byte

func (n name) String() string { return hex.EncodeToString(n[:]) }

func parseName(s string) (n name, ok bool) {
	if len(s) != hex.EncodedLen(len(n)) {
		return n, false
	}
	_, err := hex.Decode(n[:], []byte(s))
	return n, err == nil && n.String() == s
}

// GuestOf returns the name of the guest whose peer has this ID, or "" if it is the owner's.
func GuestOf(id string) string {
	i := strings.LastIndexByte(id, '@')
	if _, ok := parseName(id[i+1:]); i < 0 || !ok {
		return ""
	}
	return id[i+1:]
}

// ID returns id as that of a peer of a guest; guest may be "".
func ID(id, guest string) string {
	if guest == "" || GuestOf(id) == guest {
		return id
	}
	return id + "@" + guest
}

// A grant is the authority's statement that a key is a guest's:
//
//	| name | until | key | signature |
//	  4      8       32    64
type grant struct {
	name  name
	until int64 // 0: for good; else the holder is a visitor, who may only look, until this Unix time
	key   ed25519.PublicKey
}

const grantBytes = 4 + 8 + keyBytes + ed25519.SignatureSize

func (g grant) signedBy(authority ed25519.PrivateKey) []byte {
	b := slices.Concat(g.name[:], binary.BigEndian.AppendUint64(nil, uint64(g.until)), g.key)
	return append(b, sign(authority, "grant", b)...)
}

// parseGrant reads the grant at the beginning of b, without checking its signature.
func parseGrant(b []byte) grant {
	return grant{name(b), int64(binary.BigEndian.Uint64(b[4:])), b[12 : 12+keyBytes]}
}

// sign signs data for one purpose. No purpose begins as the X.509 and TLS messages do that the same keys sign.
func sign(key ed25519.PrivateKey, purpose string, data []byte) []byte {
	return ed25519.Sign(key, statement(purpose, data))
}

// signed reports whether b is data followed by key's signature of it.
func signed(key ed25519.PublicKey, purpose string, b []byte) bool {
	n := len(b) - ed25519.SignatureSize
	return n >= 0 && ed25519.Verify(key, statement(purpose, b[:n]), b[n:])
}

func statement(purpose string, data []byte) []byte {
	return append([]byte("ringrun "+purpose+"\x00"), data...)
}
