package planted

import "slices"

// laneFaults remove the checks of the further connections of a TCP link.
var laneFaults = slices.Concat(
	removalsIn("lanes", "ring/tcp/tls.go", []removal{
		{"lane skips Verify", "TestTLSRefusalsOfLanes",
			`t.cfg.verify(e.Peer, state); err != nil`, `t.cfg.verify(e.Peer, state); err != nil && e.Lane < 1<<16`},
		{"ALPN of a lane lacks the name of the handshake", "TestReferencePeerOnLanes",
			`protocol := protocolPrefix + c.Name`,
			"protocol := protocolPrefix + c.Name\nif e.Lane >= 1<<16 {\nprotocol = protocolPrefix\n}"},
		{"all lanes have the same keys", "TestReferencePeerOnLanes",
			`return linkKeys{send: send,`,
			"if e.Lane >= 1<<16 {\nsend = keys.NewSequence(keys.First(0, make([]byte, 32)), t.keyRecords)\nreceive = keys.NewSequence(keys.First(0, make([]byte, 32)), t.keyRecords)\n}\nreturn linkKeys{send: send,"},
	}),

	removalsIn("lanes", "ring/tcp/further.go", []removal{
		{"lane may be in the clear", "TestLaneIsEncryptedAsItsLink",
			`c.Encrypted != origin.Encrypted`, `c.Encrypted && !origin.Encrypted`},
		{"lane may be encrypted alone", "TestLaneIsEncryptedAsItsLink",
			`c.Encrypted != origin.Encrypted`, `!c.Encrypted && origin.Encrypted`},
		{"accepted lane may differ from its link", "TestLaneIsEncryptedAsItsLink",
			`t.completeFurther(ctx, origin, accepted, e)`, `t.complete(ctx, accepted, e)`},
		{"retraced lane may differ from its link", "TestLaneIsEncryptedAsItsLink",
			`t.completeFurther(ctx, origin, c, e)`, `t.complete(ctx, c, e)`},
	}),

	removalsIn("lanes", "ring/tcp/internal/bundle/receive.go", []removal{
		{"any number of connections", "TestReceiverRefuses",
			`h.Seq < 1 || h.Seq > MaxConnections:`, `h.Seq < 1:`},
		{"one connection too many", "TestReceiverRefuses",
			`h.Seq > MaxConnections:`, `h.Seq > MaxConnections+1:`},
		{"no connection at all", "TestReceiverRefuses",
			`h.Seq < 1 || h.Seq > MaxConnections:`, `h.Seq > MaxConnections:`},
		{"acceptor may divide frames", "TestDialerRefusesDividedFrames",
			`case l.cfg.Dialer:`, `case false:`},
		{"divided frame of any kind", "TestReceiverRefuses",
			`h.Kind != ring.Data || length >`, `length >`},
		{"divided frame of any length", "TestReceiverRefuses",
			`length > ring.MaxBody || `, ``},
		{"first part of any length", "TestReceiverRefuses",
			`length <= uint64(h.Length) || `, ``},
		{"first connection has two parts", "TestReceiverRefuses",
			` || carriers&1 != 0`, ``},
		{"further part of any kind", "TestReceiverRefuses",
			`h.Kind != ring.Data || h.Length == 0`, `h.Length == 0`},
		{"further part may be empty", "TestReceiverRefuses",
			`h.Length == 0 || `, ``},
		{"further part of any length", "TestReceiverRefuses",
			` || int(h.Length) > r.rest`, ``},
		{"parts need not add up", "TestReceiverRefuses",
			`if (r.rest == 0) != (r.carriers == 0) {`, `if false {`},
		{"part on a connection that is not open", "TestReceiverRefuses",
			`if next.Conn == nil {`, `if false {`},
	}),

	removalsIn("lanes", "ring/tcp/internal/bundle/bundle.go", []removal{
		{"part on a connection that does not exist", "TestReceiverRefuses",
			`if index > len(l.further) {`, `if false {`},
	}),
)
