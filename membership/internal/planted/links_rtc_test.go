package planted

import "slices"

// rtcFaults remove the checks of links over WebRTC.
var rtcFaults = slices.Concat(
	removalsIn("rtc", "ring/rtc/keys.go", []removal{
		{"packet keys come from public keys", "TestKnownPackets",
			`hkdf.Key(sha256.New, shared,`, `hkdf.Key(sha256.New, shared[:0],`},
		{"both directions have one packet key", "TestKnownPackets",
			`fmt.Sprintf("ringrun rtc %x to %x", from.Bytes(), to.Bytes())`, `fmt.Sprint("ringrun rtc")`},
		{"packet keys last too long", "TestConnectionsHaveFreshKeys",
			`keyPackets = 1 << 22`, `keyPackets = 1 << 30`},
		{"public key of low order passes", "TestBadPublicKeys",
			`shared, err := own.ECDH(other)`, `shared, _ := own.ECDH(other)`},
		{"packet far ahead is tried", "TestOpenerBounds",
			` || number > o.highest+maxMissed`, ``},
		{"old packet keys are kept", "TestKeysDiffer",
			`o.oldest = o.oldest.Next()`, `break`},
		{"forged packet passes", "FuzzTrack",
			"if err != nil {\n\t\treturn nil, false", "if err != nil {\nreturn sealed, true"},
		{"forged packet moves the window", "TestOpenerBounds",
			`packet, err := k.Open(`, "o.highest = max(o.highest, number-1)\npacket, err := k.Open("},
	}),

	removalsIn("rtc", "ring/rtc/track.go", []removal{
		{"sender drops the high bits of a number", "TestTrackCarriesWholeNumbers",
			`uint32(number >> 16)`, `0`},
		{"receiver drops the high bits of a number", "TestTrackCarriesWholeNumbers",
			`uint64(binary.BigEndian.Uint32(p[4:]))<<16 | `, ``},
		{"short packet is opened", "FuzzTrack",
			` && len(p) >= rtpHeaderBytes`, ``},
	}),

	removalsIn("rtc", "ring/rtc/rtc.go", []removal{
		{"WebRTC never renews a key", "TestConnectionsHaveFreshKeys",
			`keyPackets: keyPackets,`, `keyPackets: 1 << 62,`},
	}),

	removalsIn("rtc", "ring/rtc/conn.go", []removal{
		{"private key is constant", "TestConnectionsHaveFreshKeys",
			`ecdh.X25519().GenerateKey(rand.Reader)`, "ecdh.X25519().NewPrivateKey(make([]byte, 32))\n_ = rand.Reader"},
		{"private key is kept", "TestConnectionsHaveFreshKeys",
			`c.private = nil`, ``},
	}),

	removalsIn("rtc", "ring/rtc/dial.go", []removal{
		{"link starts with another certificate", "TestAwaitChecksTheCertificate",
			`if sum, _ := c.certificate(); sum != d.fingerprint {`, `if false {`},
		{"early offers are not bounded", "TestFlood",
			`!known && len(b.early) >= maxEarly`, `!known && false`},
		{"offer of an old view is kept", "TestOldOfferIsRefused",
			`if m.Epoch < b.newest {`, `if false {`},
	}),

	removalsIn("rtc", "ring/rtc/message.go", []removal{
		{"sender of a signal is not checked", "TestForgedOfferIsIgnored",
			`err = t.checkSender(from, m)`, `err = nil`},
		{"anybody may offer", "TestSenderMustBeItsEnd",
			`dials := from == m.From && `, `dials := `},
		{"anybody may answer", "TestSenderMustBeItsEnd",
			`accepts := from == m.To && `, `accepts := `},
		{"offer for another peer passes", "TestSenderMustBeItsEnd",
			` && t.cfg.ID == m.To`, ``},
		{"answer for another peer passes", "TestSenderMustBeItsEnd",
			` && t.cfg.ID == m.From`, ``},
		{"acceptor may offer", "TestSenderMustBeItsEnd",
			`accepts = false`, ``},
		{"dialer may answer", "TestSenderMustBeItsEnd",
			`dials = false`, ``},
		{"size of a signal is not bounded", "TestSignalSize",
			`if len(b) > maxSignal {`, `if false {`},
		{"two fingerprints pass", "TestDescriptionRefused",
			`len(fingerprints) != 1`, `len(fingerprints) < 1`},
		{"weak fingerprint passes", "TestDescriptionRefused",
			`if !strings.EqualFold(algorithm, "sha-256") {`, `if false {`},
		{"candidates are not bounded", "TestDescriptionRefused",
			` || candidates > maxCandidates`, ``},
	}),

	removalsIn("rtc", "ring/rtc/internal/stream/stream.go", []removal{
		{"bytes beyond the window pass", "TestViolations",
			`case end > r.limit:`, `case false:`},
	}),

	removalsIn("rtc", "ring/rtc/internal/stream/send.go", []removal{
		{"ack of an unsent packet passes", "TestViolations",
			`case end > s.end():`, `case false:`},
	}),
)
