package rtc

import (
	"bytes"
	"cmp"
	"crypto/ecdh"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pion/rtp"

	"github.com/ringrun/ringrun/ring/internal/keys"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

func fixedKey(b byte) *ecdh.PrivateKey {
	return must(ecdh.X25519().NewPrivateKey(bytes.Repeat([]byte{b}, 32)))
}

// ciphers returns the ciphers of the end with fixedKey(own).
func ciphers(t testing.TB, own, other byte, perKey uint64) (*keys.Sequence, *opener) {
	t.Helper()
	s, o, err := agreeOnKeys(fixedKey(own), hex.EncodeToString(fixedKey(other).PublicKey().Bytes()), perKey)
	if err != nil {
		t.Fatal(err)
	}
	return s, o
}

// Every packet that arrives can be opened, though whole generations are lost or overtaken.
func TestRenewalLosesNothing(t *testing.T) {
	type packet struct {
		sealed          []byte
		number, arrival uint64
	}
	seeds.Each(t, 12, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		perKey := uint64(64) << random.IntN(6)
		s, _ := ciphers(t, 1, 2, perKey)
		_, o := ciphers(t, 2, 1, perKey)

		var arriving []packet
		outage := false
		for i := range 5000 {
			number := s.Count()
			sealed := s.Seal(nil, fmt.Append(nil, i))
			if random.IntN(200) == 0 {
				outage = !outage
			}
			if !outage {
				arriving = append(arriving, packet{sealed, number, number + random.Uint64N(replayPackets)})
			}
		}
		slices.SortFunc(arriving, func(a, b packet) int { return cmp.Compare(a.arrival, b.arrival) })

		for _, p := range arriving {
			if got, _ := o.open(nil, p.sealed, p.number); string(got) != fmt.Sprint(p.number) {
				t.Fatalf("%d packets for a key: packet %d opens as %q", perKey, p.number, got)
			}
		}
	})
}

// A key serves one direction for its number of packets, and is forgotten afterwards.
func TestKeysDiffer(t *testing.T) {
	const perKey = 10
	s, back := ciphers(t, 1, 2, perKey)
	_, o := ciphers(t, 2, 1, perKey)
	firstKey := o.oldest

	first := s.Seal(nil, nil)
	if _, ok := back.open(nil, first, 0); ok {
		t.Error("both directions have the same key")
	}

	for range perKey + replayPackets {
		number := s.Count()
		sealed := s.Seal(nil, nil)
		o.open(nil, sealed, number)
		_, err := firstKey.Open(nil, sealed, number)
		if (err == nil) != (number < perKey) {
			t.Fatalf("packet %d under the first key: error %v", number, err)
		}
	}
	if _, ok := o.open(nil, first, 0); ok {
		t.Error("the first key is still accepted")
	}
}

// TestKnownPackets compares the first packets of both directions, across a renewal, with some that were computed by
// Python's hmac and its package cryptography.
//
// Promise: encryption.
func TestKnownPackets(t *testing.T) {
	const perKey = 2
	for ends, packets := range map[[2]byte][]string{
		{1, 2}: {
			"b626851df4fdc00a28d448b5a14eac5b130ca92c0ca402ee",
			"c088597f52776de7df4a437291be7269b23c99349086fa78",
			"fd5c60f0c4ed5d965ae7b829079bf38bb1cc7b740f92976a",
		},
		{2, 1}: {
			"9ccd1f5d0d9c6bd8fa1f70e883132f9345f22ee63add89c3",
			"2d0938aca7dbb937e6be3f7902036e1c3bb60eb88d45e10e",
			"172c916db256ba3cd840c4130202cf435899baf94c0c16f5",
		},
	} {
		s, _ := ciphers(t, ends[0], ends[1], perKey)
		_, o := ciphers(t, ends[1], ends[0], perKey)
		for number, want := range packets {
			if got := hex.EncodeToString(s.Seal(nil, []byte("gradient"))); got != want {
				t.Errorf("%v: packet %d is %s, want %s", ends, number, got, want)
			}
			if got, _ := o.open(nil, must(hex.DecodeString(want)), uint64(number)); string(got) != "gradient" {
				t.Errorf("%v: packet %d opens as %q", ends, number, got)
			}
		}
	}
}

// Each connection has a key pair of its own, forgets the private key once it has served, and renews its keys at the
// documented interval.
//
// Promise: encryption.
func TestConnectionsHaveFreshKeys(t *testing.T) {
	tr := newWire().peer(t, "a")
	dialer, acceptor := must(tr.newConn()), must(tr.newConn())
	defer dialer.close()
	defer acceptor.close()
	if dialer.publicKey == acceptor.publicKey {
		t.Errorf("two connections have the key %s", dialer.publicKey)
	}

	offer := message{Kind: kindOffer, SDP: must(dialer.offer(t.Context())), Key: dialer.publicKey}
	if err := acceptor.setRemote(must(parseDescription(offer))); err != nil {
		t.Fatal(err)
	}
	if acceptor.private != nil {
		t.Error("the private key is kept")
	}
	if got := acceptor.track.opener.perKey; got != 4_194_304 {
		t.Errorf("a key serves %d packets", got)
	}
}

// The number of a packet is read before it is verified. So it must neither cost many renewals, nor move the window.
//
// Promise: hostile traffic.
func TestOpenerBounds(t *testing.T) {
	s, _ := ciphers(t, 1, 2, 1000)
	_, o := ciphers(t, 2, 1, 1000)
	for s.Count() < maxMissed {
		s.Seal(nil, nil)
	}
	farthest := s.Seal(nil, nil)
	beyond := s.Seal(nil, nil)

	before := *o
	if _, ok := o.open(nil, beyond, maxMissed+1); ok {
		t.Error("a packet is opened after more losses than SRTP allows")
	}
	if _, ok := o.open(nil, beyond, maxMissed); ok || *o != before {
		t.Errorf("a packet with a wrong number is opened (%v), or has changed the opener", ok)
	}
	if _, ok := o.open(nil, farthest, maxMissed); !ok {
		t.Error("a packet is refused after as many losses as SRTP allows")
	}
}

// A sinkWriter passes the packets of a track straight to another one.
type sinkWriter struct{ sink }

func (w sinkWriter) WriteRTP(h *rtp.Header, payload []byte) (int, error) {
	return w.Write(append(must(h.Marshal()), payload...))
}

// RTP's sequence number has only 16 bits. The packets after it has wrapped must arrive, under nonces of their own.
//
// Promise: encryption.
func TestTrackCarriesWholeNumbers(t *testing.T) {
	from, to := newTrack(), newTrack()
	from.sealer, _ = ciphers(t, 1, 2, keyPackets)
	_, to.opener = ciphers(t, 2, 1, keyPackets)
	from.out = sinkWriter{sink{to}}
	delivered := 0
	to.receive(func([]byte) { delivered++ })

	const packets = 1<<16 + 2
	for range packets {
		if err := from.send([]byte("gradient")); err != nil {
			t.Fatal(err)
		}
	}
	if delivered != packets || to.opener.highest != packets-1 {
		t.Errorf("%d of %d packets are delivered, the last with the number %d", delivered, packets, to.opener.highest)
	}
}

func TestBadPublicKeys(t *testing.T) {
	for _, remote := range []string{"", "not hex", "0123", strings.Repeat("00", 32)} {
		if _, _, err := agreeOnKeys(fixedKey(1), remote, keyPackets); err == nil {
			t.Errorf("the key %q was accepted", remote)
		}
	}
}

// Frames arrive intact over a link that renews its keys all the time, and loses and reorders packets.
func TestLinkRenewsKeys(t *testing.T) {
	t.Parallel()
	const perKey, frames = 16, 16
	random := rand.New(rand.NewPCG(1, 2))
	held := map[string][]byte{} // by SSRC, which tells the directions apart
	n := network{meddle: func(p []byte) [][]byte {
		switch random.IntN(20) {
		case 0:
			return nil
		case 1:
			ssrc := string(p[8:rtpHeaderBytes])
			p, held[ssrc] = held[ssrc], p
		}
		if p == nil {
			return nil
		}
		return [][]byte{p}
	}}
	ta, tb := n.peers(t)
	ta.keyPackets, tb.keyPackets = perKey, perKey
	a, b := pair(t, ta, tb, 1, 0)

	body := make([]byte, frameBytes)
	content := rand.NewChaCha8([32]byte{})
	for i := range frames {
		content.Read(body)
		send(t, a, 0, body)
		if _, got := recv(t, b); !bytes.Equal(got, body) {
			t.Fatalf("frame %d is not what was sent", i)
		}
		a, b = b, a
	}

	a.Close()
	<-a.(*link).done
	if got := a.(*link).conn.track.opener.newest.Generation; got < 20 {
		t.Errorf("%d renewals, want 20 or more", got)
	}
}

// A track delivers no forged packet, and still opens an authentic one afterwards.
//
// Promise: hostile traffic.
func FuzzTrack(f *testing.F) {
	f.Add([]byte{0x80})
	f.Add(make([]byte, 40))
	f.Add(append([]byte{0x80, 96, 0x70, 0}, make([]byte, 40)...))
	f.Add(bytes.Repeat([]byte{0xff}, 40))
	f.Fuzz(func(t *testing.T, forged []byte) {
		tr := newTrack()
		s, _ := ciphers(t, 1, 2, 1000)
		_, tr.opener = ciphers(t, 2, 1, 1000)
		var got []string
		tr.receive(func(p []byte) { got = append(got, string(p)) })

		authentic := s.Seal(make([]byte, rtpHeaderBytes), []byte("gradient"))
		sink{tr}.Write(forged)
		sink{tr}.Write(authentic)
		if !slices.Equal(got, []string{"gradient"}) {
			t.Errorf("delivered %q", got)
		}
	})
}
