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
