package trust

import (
	"bytes"
	"encoding/hex"
	"testing"
)

// The answers in this file were computed with Python's hmac module and OpenSSL, from the formats in the comments of
// this package. A round trip would not notice a key that is derived from public values, or that serves two purposes.

const knownUntil = 1893456000

func TestKnownKeys(t *testing.T) {
	owner := ownerKeys("p0")
	later := ownerKeys("p1")
	later.SetEarlier(1)

	terms := owner.Invite(knownUntil, Guest, 2)
	terms.name = name{1, 2, 3, 4}

	recipient, err := kem.NewPublicKey(bytes.Repeat([]byte{2}, keyBytes))
	if err != nil {
		t.Fatal(err)
	}
	guest := owner.guestName(Request{guest: bytes.Repeat([]byte{1}, keyBytes), recipient: recipient})

	for _, tt := range []struct {
		what string
		got  []byte
		want string
	}{
		{"key of the handshake", owner.Hello, "7bddf621315073ac99f86f873fa4bcdcb27cb220de195488c3c763027aaf773d"},
		{"key of gossip", owner.gossip, "35001563eab99a71a3f03725bf873dc2fdbf1c6667ba3137aa18918a9154ede8"},
		{"authority", owner.authority, "ea164dd4991bc7b8f498867e5021590725cb31816d54bdb7d4dfc4d92917fa23"},
		{"shared key", owner.Shared("links"), "3e658cfb805995224c1eaa722adb69757399f94ec46e911f95277656b8dde606"},
		{"private key", owner.Private("links"), "6712686cc954277e8c07ee1f4f1ba58965355920cac0bef0f3cbc7a42cc5658c"},
		{"key of the second training", later.TrainingKey("packets"), "5dea570cca18c76812ffb017dbdd3bf362b6877312611ac07c6c1c419e6a5347"},
		{"terms", terms.Encode(), "6700020102030439403d3592f9c3bc54c5430f"},
		{"key of a ticket", owner.TicketKey(terms), "2d5af401bfa043f972fd68595bcbf1c19dfffc1b3555ae82620b37187de7ce91"},
		{"name of a guest", guest[:], "c23ac390"},
	} {
		if got := hex.EncodeToString(tt.got); got != tt.want {
			t.Errorf("%s: %s, want %s", tt.what, got, tt.want)
		}
	}
}

// TestKnownStatements checks what the authority signs. Grants and ledgers are stored, so their bytes must stay.
func TestKnownStatements(t *testing.T) {
	const wantEntry = "05060708010203040001976f6dff90889557d2a66fb6cdee1d2c8a32d5bdc55fb906c77c9235c7e3c43c8c988ab72c20c710" +
		"196d6d8679c0ba0f1037ec8568b8c4c5991961c311fed00d"
	const wantSignature = "e16eaddad9336a58661c8a8030a4cf03099ab9913f343073687a4ec093ab4b729ff640f01b61c2b10fe2a87361aeafa06614" +
		"01016d99ff0283be85643b43a80a"
	owner := ownerKeys("p0")
	guest := name{5, 6, 7, 8}

	owner.Ledger.state(entry{Guest: guest, Ticket: name{1, 2, 3, 4}, Turn: 1})
	if got := hex.EncodeToString(owner.Ledger.Encode()); got != wantEntry {
		t.Errorf("entry %s, want %s", got, wantEntry)
	}

	granted := grant{guest, knownUntil, make([]byte, keyBytes)}.signedBy(owner.signer)
	if got := hex.EncodeToString(granted[4+8+keyBytes:]); got != wantSignature {
		t.Errorf("signature of a grant %s, want %s", got, wantSignature)
	}
}

// TestKnownPacket opens a packet of the peer p1, whose seed and nonce are zeros.
func TestKnownPacket(t *testing.T) {
	const sealed = "0000000000000000000000006334e5f24e30e3ab4ae9b0a44b6ba68f268e4e56c0d9e0b0ae7a371843643779e669c740fccb" +
		"cf3f09fb05eee7bcd437d693079366a0a845aca6e5b0216fd0eb81833891ece946d27fb8aef22c4d5d52234854df7aa091f9" +
		"50405d450907f1baa87e52217be3a8bc57fd9e831ea07d157a7cdf1ec161db6faf1e17174bb455e42f83b6911de1794de747" +
		"a4120f4e06e09eb3129f3c6bc18ec41d3cea9b5162656a61f8167d5c1d48e322a43437722b5c526d934b307393b3"
	packet, _ := hex.DecodeString(sealed)

	kind, from, payload, err := ownerKeys("p0").Open(packet)
	if err != nil || kind != 'k' || from != "p1" || string(payload) != "text" {
		t.Errorf("kind %q from %q with %q, %v; want k from p1 with text", kind, from, payload, err)
	}
}
