package trust

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
)

// Keys are the key of one peer or tool, which never leaves its process, and what it needs to check those of others.
// A signature comes with its certificate, so the receiver need not have met the signer:
//
//	| ID | key | issuer's signature | grant, if the ID is a guest's | signature |
type Keys struct {
	Credential
	ID     string
	Ledger *Ledger

	key         ed25519.PrivateKey
	certificate []byte
	packets     cipher.AEAD
	earlier     int

	mu       sync.Mutex        // guards verified
	verified map[string]Signer // by certificate
}

// A Signer is the holder of a certified key.
type Signer struct {
	ID    string
	Until int64 // not 0 for a visitor: who may only look at the run, until this Unix time
	key   ed25519.PublicKey
}

// maxVerified bounds the certificates whose check is remembered.
const maxVerified = 1 << 15

// ErrForged reports a certificate or a signature that the run does not stand behind.
var ErrForged = errors.New("its key is not certified by this run")

// NewKeys makes a key and certifies it. A guest's name is appended to an id that lacks it.
func NewKeys(c Credential, id string) *Keys {
	k := &Keys{Credential: c, ID: ID(id, c.Guest), Ledger: newLedger(c), verified: make(map[string]Signer)}
	public, private, _ := ed25519.GenerateKey(nil) // never fails
	b := append(handshake.AppendName(nil, k.ID), public...)
	k.key, k.certificate = private, slices.Concat(b, sign(c.signer, "peer", b), c.grant)
	k.SetEarlier(0)
	return k
}

// SetEarlier sets the number of trainings that this process has completed. Only peers with the same number can open
// each other's packets. It must be called before the keys are used.
func (k *Keys) SetEarlier(trainings int) {
	k.earlier = trainings
	block, _ := aes.NewCipher(k.TrainingKey("packets")) // cannot fail with a 32-byte key
	k.packets, _ = cipher.NewGCMWithRandomNonce(block)  // cannot fail with AES
}

// Earlier returns the argument of SetEarlier.
func (k *Keys) Earlier() int { return k.earlier }

// TrainingKey is like Shared, but returns another key in each training.
func (k *Keys) TrainingKey(purpose string) []byte {
	if k.earlier > 0 {
		purpose = fmt.Sprintf("%s of training %d", purpose, k.earlier+1)
	}
	return k.Shared(purpose)
}

// Sign returns this peer's certificate and its signature of data.
func (k *Keys) Sign(purpose string, data []byte) []byte {
	return slices.Concat(k.certificate, sign(k.key, purpose, data))
}

// Verify returns who has made a result of Sign. It does not ask the Ledger.
func (k *Keys) Verify(purpose string, data, signature []byte) (Signer, error) {
	s, signature, err := k.cutCertificate(signature)
	if err != nil || !ed25519.Verify(s.key, statement(purpose, data), signature) {
		return Signer{}, ErrForged
	}
	return s, nil
}

// cutCertificate checks the certificate at the beginning of b, and returns the rest.
func (k *Keys) cutCertificate(b []byte) (s Signer, rest []byte, err error) {
	id, _ := handshake.CutName(b)
	issued := 1 + len(id) + keyBytes + ed25519.SignatureSize
	size := issued
	if GuestOf(id) != "" {
		size += grantBytes
	}
	if id == "" || len(b) < size {
		return s, nil, ErrForged
	}
	k.mu.Lock()
	s, known := k.verified[string(b[:size])]
	k.mu.Unlock()
	if known {
		return s, b[size:], nil
	}
	issuer, err := k.issuerOf(id, b[issued:size])
	if err != nil || !signed(issuer.key, "peer", b[:issued]) {
		return s, nil, ErrForged
	}
	s = Signer{id, issuer.until, bytes.Clone(b[1+len(id):][:keyBytes])}
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.verified) == maxVerified {
		clear(k.verified)
	}
	k.verified[string(b[:size])] = s
	return s, b[size:], nil
}

// issuerOf returns who may certify a key for an ID: the authority, or the guest that has this grant.
func (k *Keys) issuerOf(id string, granted []byte) (grant, error) {
	guest := GuestOf(id)
	if guest == "" {
		return grant{key: k.authority}, nil
	}
	if len(granted) != grantBytes || !signed(k.authority, "grant", granted) || parseGrant(granted).name.String() != guest {
		return grant{}, ErrForged
	}
	return parseGrant(granted), nil
}

// Seal signs a packet, and encrypts it for the members of the run. kind tells the receiver what it is for.
func (k *Keys) Seal(kind byte, payload []byte) []byte {
	data := append([]byte{kind}, payload...)
	return k.packets.Seal(nil, nil, append(k.Sign("packet", data), data...), nil)
}

// Open is the inverse of Seal, and returns the ID of the sender. It refuses the packets of a forgotten guest. The
// cipher comes first, so that a stranger's packet costs no check of a signature.
func (k *Keys) Open(packet []byte) (kind byte, from string, payload []byte, err error) {
	b, err := k.packets.Open(nil, nil, packet, nil)
	if err != nil {
		return 0, "", nil, err
	}
	s, b, err := k.cutCertificate(b)
	const n = ed25519.SignatureSize
	switch {
	case err != nil || len(b) <= n || s.Until != 0 || !ed25519.Verify(s.key, statement("packet", b[n:]), b[:n]):
		return 0, "", nil, ErrForged
	case k.Ledger.Forgotten(s.ID):
		return 0, "", nil, ErrForgotten
	}
	return b[n], s.ID, b[n+1:], nil
}

// certName is the host name in every X.509 certificate of a run: addresses prove nothing.
const certName = "ringrun"

// certTime is the fixed time at which X.509 certificates start and expire. Builds without guests verify them at this
// time, since clocks may be wrong.
var certTime = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// TLS returns the configuration for either end of a mutual TLS connection within the run. The X.509 certificate has
// the ID as its common name, and a guest's grant as its organizational unit.
func (k *Keys) TLS() (*tls.Config, error) {
	c := &x509.Certificate{
		SerialNumber:          new(big.Int).SetBytes(k.key[keyBytes:][:16]), // of the public key
		Subject:               pkix.Name{CommonName: k.ID},
		DNSNames:              []string{certName},
		NotBefore:             certTime,
		NotAfter:              certTime,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
	}
	if k.grant != nil {
		c.Subject.OrganizationalUnit = []string{hex.EncodeToString(k.grant)}
	}
	issuer := &x509.Certificate{Subject: pkix.Name{CommonName: certName + " " + k.Run}}
	der, err := x509.CreateCertificate(rand.Reader, c, issuer, k.key.Public(), k.signer)
	if err == nil {
		c, err = x509.ParseCertificate(der)
	}
	if err != nil {
		return nil, fmt.Errorf("membership: certificate: %w", err)
	}
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		Certificates:           []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: k.key, Leaf: c}},
		ServerName:             certName,
		SessionTicketsDisabled: true,
		ClientAuth:             tls.RequireAnyClientCert,
		InsecureSkipVerify:     true, // VerifyConnection does it, at both ends
		VerifyConnection: func(cs tls.ConnectionState) error {
			_, err := k.OtherEnd(cs)
			return err
		},
	}, nil
}

// OtherEnd returns who is at the other end of a TLS connection. It does not ask the Ledger.
func (k *Keys) OtherEnd(cs tls.ConnectionState) (Signer, error) {
	if len(cs.PeerCertificates) == 0 {
		return Signer{}, ErrForged
	}
	c := cs.PeerCertificates[0]
	var granted []byte
	if units := c.Subject.OrganizationalUnit; len(units) == 1 {
		granted, _ = hex.DecodeString(units[0]) // issuerOf refuses a part of a grant
	}
	issuer, err := k.issuerOf(c.Subject.CommonName, granted)
	if err != nil || !ed25519.Verify(issuer.key, c.RawTBSCertificate, c.Signature) {
		return Signer{}, ErrForged
	}
	return Signer{ID: c.Subject.CommonName, Until: issuer.until}, nil
}

// Expect returns cfg for a connection whose other end must be the peer with this ID.
func Expect(cfg *tls.Config, id string) *tls.Config {
	cfg = cfg.Clone()
	certified := cfg.VerifyConnection
	cfg.VerifyConnection = func(cs tls.ConnectionState) error {
		if err := certified(cs); err != nil {
			return err
		}
		if is := cs.PeerCertificates[0].Subject.CommonName; is != id {
			return fmt.Errorf("peer %q answers instead of %q", is, id)
		}
		return nil
	}
	return cfg
}
