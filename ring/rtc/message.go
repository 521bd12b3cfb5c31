package rtc

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pion/webrtc/v3"
	"go.uber.org/zap"
)

// Signalling: the JSON messages that two peers exchange through the Signaler to open a link, their
// validation, and the two goroutines of the transport that receive messages and send refusals.

// A message is an offer, an answer, or the end of a session.
type message struct {
	Version int    `json:"v"`
	Kind    string `json:"kind"`
	Session string `json:"session"` // random ID of one attempt to dial
	edge
	SDP    string `json:"sdp,omitempty"`    // of an offer or answer
	Key    string `json:"key,omitempty"`    // of an offer or answer: a public X25519 key in hex
	Reason string `json:"reason,omitempty"` // of an end
}

// The kinds of message. The dialer offers and the acceptor answers; either sends an end
// when it abandons the session or does not know it.
const (
	kindOffer  = "offer"
	kindAnswer = "answer"
	kindEnd    = "end"
)

const (
	version       = 5
	maxSignal     = 48 << 10 // bytes of a whole message
	maxID         = 256
	maxLanes      = 256     // of one ring
	maxLane       = 1 << 16 // number of a lane; a group's are above those of the ring
	maxReason     = 512
	maxCandidates = 256 // a peer's addresses, twice each, as pion writes them
	sessionBytes  = 16
)

// edge names a link in the same way on both sides.
type edge struct {
	From  string `json:"from"` // the dialer
	To    string `json:"to"`   // the acceptor
	Epoch uint64 `json:"epoch"`
	Lane  int    `json:"lane"`
}

func (e edge) String() string {
	return fmt.Sprintf("%s to %s, epoch %d, lane %d", e.From, e.To, e.Epoch, e.Lane)
}

// errMessage reports a signal that is not a message of this version.
var errMessage = errors.New("rtc: invalid signaling message")

func newSession() string {
	b := make([]byte, sessionBytes)
	rand.Read(b) // never fails
	return hex.EncodeToString(b)
}

func (m message) encode() []byte {
	m.Version = cmp.Or(m.Version, version)
	m.Reason = strings.ToValidUTF8(m.Reason[:min(len(m.Reason), maxReason)], "")
	b, err := json.Marshal(m)
	if err != nil {
		panic(err) // strings and numbers only
	}
	return b
}

// parseMessage decodes and validates a signal. Its errors wrap errMessage.
func parseMessage(b []byte) (message, error) {
	if len(b) > maxSignal {
		return message{}, fmt.Errorf("%w: it has %d bytes, expected at most %d", errMessage, len(b), maxSignal)
	}
	var m message
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(&m); err != nil {
		return message{}, fmt.Errorf("%w: %w", errMessage, err)
	}
	if d.More() {
		return message{}, fmt.Errorf("%w: it contains more than one value", errMessage)
	}
	if err := m.check(); err != nil {
		return message{}, fmt.Errorf("%w: %w", errMessage, err)
	}
	return m, nil
}

func (m message) check() error {
	if m.Version != version {
		return fmt.Errorf("version %d, but this peer uses version %d", m.Version, version)
	}
	if s, err := hex.DecodeString(m.Session); err != nil || len(s) != sessionBytes {
		return fmt.Errorf("invalid session %.40q", m.Session)
	}
	for _, id := range []string{m.From, m.To} {
		if id == "" || len(id) > maxID {
			return fmt.Errorf("a peer ID has %d bytes, expected 1 to %d", len(id), maxID)
		}
	}
	if m.From == m.To {
		return fmt.Errorf("it describes an edge from %q to itself", m.From)
	}
	if m.Lane < 0 || m.Lane >= maxLane {
		return fmt.Errorf("invalid lane %d, expected 0 to %d", m.Lane, maxLane-1)
	}
	switch m.Kind {
	case kindOffer, kindAnswer:
		if m.SDP == "" || m.Reason != "" {
			return fmt.Errorf("an %s needs a description and no reason, but has a description of %d bytes and reason %q", m.Kind, len(m.SDP), m.Reason)
		}
	case kindEnd:
		if m.SDP != "" || len(m.Reason) > maxReason {
			return fmt.Errorf("an end message may have only a short reason, but has a description of %d bytes and a reason of %d bytes", len(m.SDP), len(m.Reason))
		}
	default:
		return fmt.Errorf("unknown kind %.40q", m.Kind)
	}
	return nil
}

// description is a peer's SDP, with the fingerprint that secures the link.
type description struct {
	webrtc.SessionDescription
	fingerprint [32]byte // SHA-256 of the certificate that DTLS must show
	publicKey   string   // not checked yet; see agreeOnKeys
}

// parseDescription checks that m describes one track, secured by exactly
// one certificate whose SHA-256 is given.
func parseDescription(m message) (description, error) {
	d := description{SessionDescription: webrtc.SessionDescription{Type: webrtc.NewSDPType(m.Kind), SDP: m.SDP}}
	d.publicKey = m.Key
	s, err := d.Unmarshal()
	if err != nil {
		return d, fmt.Errorf("rtc: description: %w", err)
	}
	if n := len(s.MediaDescriptions); n != 1 || s.MediaDescriptions[0].MediaName.Media != "video" {
		return d, fmt.Errorf("rtc: the session description has %d media sections, expected one track", n)
	}
	var fingerprints []string
	candidates := 0
	for _, a := range append(s.Attributes, s.MediaDescriptions[0].Attributes...) {
		switch a.Key {
		case "fingerprint":
			fingerprints = append(fingerprints, a.Value)
		case "candidate":
			candidates++
		}
	}
	if len(fingerprints) != 1 {
		return d, fmt.Errorf("rtc: the session description has %d fingerprints, expected 1", len(fingerprints))
	}
	if candidates == 0 || candidates > maxCandidates {
		return d, fmt.Errorf("rtc: the session description has %d candidates, expected 1 to %d", candidates, maxCandidates)
	}
	d.fingerprint, err = parseFingerprint(fingerprints[0])
	return d, err
}

func parseFingerprint(s string) (sum [32]byte, err error) {
	algorithm, value, _ := strings.Cut(s, " ")
	if !strings.EqualFold(algorithm, "sha-256") {
		return sum, fmt.Errorf("rtc: the fingerprint uses the algorithm %.20q, expected sha-256", algorithm)
	}
	b, err := hex.DecodeString(strings.ReplaceAll(value, ":", ""))
	if err != nil || len(b) != len(sum) {
		return sum, fmt.Errorf("rtc: fingerprint %.100q is not a SHA-256", value)
	}
	return [32]byte(b), nil
}

// noteTimeout bounds the sending of one note, which delays the next.
const noteTimeout = 2 * time.Second

// note is a message that is sent in the background, and may get lost.
type note struct {
	to string
	message
}

// receive passes signals to the inbox until ctx ends. It blocks on nothing else, so that
// two peers cannot deadlock.
func (t *Transport) receive(ctx context.Context) {
	for {
		from, data, err := t.cfg.Signal.Receive(ctx)
		if err != nil {
			t.stop(fmt.Errorf("rtc: receive signals: %w", err))
			return
		}
		m, err := parseMessage(data)
		if err == nil {
			err = t.checkSender(from, m)
		}
		if err != nil {
			t.cfg.Logger.Debug("signal ignored", zap.String("from", from), zap.Error(err))
			t.refuseVersion(from, data)
			continue
		}
		if refusal := t.inbox.put(m); refusal != "" {
			t.endSession(from, m, refusal)
		}
	}
}

// refuseVersion answers an offer of another version with an end of that version, so that its
// dialer fails at once and can say why. All versions agree on the fields of an end.
func (t *Transport) refuseVersion(from string, data []byte) {
	var m message
	if len(data) > maxSignal || json.Unmarshal(data, &m) != nil || m.Version == version {
		return
	}
	theirs := m.Version
	m.Version = version
	if m.Kind == kindOffer && m.check() == nil && t.checkSender(from, m) == nil {
		m.Version = theirs
		t.endSession(from, m, fmt.Sprintf("WebRTC links of version %d, but %s has version %d: all peers need the same build", theirs, t.cfg.ID, version))
	}
}

// checkSender checks that m names its sender and us as the two ends of the
// edge, with an offer coming from the dialer and an answer from the acceptor.
func (t *Transport) checkSender(from string, m message) error {
	dials := from == m.From && t.cfg.ID == m.To
	accepts := from == m.To && t.cfg.ID == m.From
	switch m.Kind {
	case kindOffer:
		accepts = false
	case kindAnswer:
		dials = false
	}
	if !dials && !accepts {
		return fmt.Errorf("%w: received an unexpected %s from %q for the edge %s", errMessage, m.Kind, from, m.edge)
	}
	return nil
}

// endSession tells peer that the session of m has ended. If the note is lost, the peer
// waits until its context ends.
func (t *Transport) endSession(peer string, m message, reason string) {
	n := note{peer, message{Version: m.Version, Kind: kindEnd, Session: m.Session, edge: m.edge, Reason: reason}}
	select {
	case t.notes <- n:
	default:
		t.cfg.Logger.Debug("note dropped", zap.String("to", peer), zap.String("reason", reason))
	}
}

// sendNotes sends notes until ctx ends.
func (t *Transport) sendNotes(ctx context.Context) {
	for {
		select {
		case n := <-t.notes:
			ctx, cancel := context.WithTimeout(ctx, noteTimeout)
			if err := t.cfg.Signal.Send(ctx, n.to, n.encode()); err != nil {
				t.cfg.Logger.Debug("note lost", zap.String("to", n.to), zap.Error(err))
			}
			cancel()
		case <-ctx.Done():
			return
		}
	}
}
