package planted

import "slices"

// nodeFaults remove the checks of a node: of admission, guests, gossip, relays and the control port.
var nodeFaults = slices.Concat(
	removalsIn("node", "membership/control.go", []removal{
		{"the guard ignores the ledger and the expiry", "TestGuardChecksEachRequest",
			`err = p.self.Admits(by)`, ``},
		{"the guard passes an uncertified client", "TestGuardChecksEachRequest",
			`by, err := p.self.OtherEnd(*r.TLS)`, "by, _ := p.self.OtherEnd(*r.TLS)\nvar err error"},
		{"the control port has no guard", "TestWhoMayControl",
			`p.guard(cfg.Control, cfg.Guests.Requests)`, `cfg.Control`},
		{"a guest controls the peers of other guests", "TestWhoMayControl",
			`guest == p.self.Guest && by.Until == 0`, `p.self.Guest != "" && by.Until == 0`},
		{"a guest makes any request", "TestWhoMayControl",
			`!slices.Contains(listed, request), `, ``},
		{"a listed path is open to any method", "TestGuardChecksEachRequest",
			`!slices.Contains(listed, request)`,
			`!slices.Contains(listed, request) && !slices.Contains(listed, "GET "+r.URL.Path)`},
		{"a visitor changes things", "TestWhoMayControl",
			`, by.Until != 0 && r.Method != http.MethodGet`, ``},
		{"a request outlasts the revocation", "TestForgetEndsRequests",
			`defer p.self.Ledger.AfterForget(by.ID, cancel)()`, ``},
		{"a silent control stream stays open", "TestSilentConnectionsAreClosed",
			`ReadHeaderTimeout: controlTimeout, `, ``},
		{"the client believes the ID in the welcome", "TestControlClientChecksWhoAnswers",
			`trust.Expect(t, w.ID)`, `func() *tls.Config { _ = w; return t }()`},
		{"a guest answers at the owner's address", "TestControlAnsweredByAnother",
			`!n.mayAnswer(w.ID, addr)`, `false`},
		{"a forgotten guest answers", "TestControlClientChecksWhoAnswers",
			`!n.Forgotten(id) && `, ``},
		{"TLS takes a short secret", "TestShortSecretGivesNoKeys",
			`len(secret) < minSecret`, `false`},
	}),

	removalsIn("node", "membership/requests.go", []removal{
		{"a guest reports deaths", "TestGuestReportsNoDeath",
			`CommonName) != "":`, `CommonName) != "" && false:`},
		{"a guest moves a peer", "TestOnlyTheOwnerReportsDeathsAndMoves",
			`CommonName) != "":`, `CommonName) != "" && r.URL.Path == "/dead":`},
		{"a GET reports deaths", "TestOnlyTheOwnerReportsDeathsAndMoves",
			`r.Method != http.MethodPost || `, ``},
	}),

	removalsIn("node", "membership/sign.go", []removal{
		{"a program signs packets", "TestSignedBy",
			`signingPurpose = "program"`, `signingPurpose = "packet"`},
		{"any member signs for a peer", "TestSignedBy",
			` && signer.ID == id`, ``},
		{"a visitor signs for a peer", "TestSignedBy",
			` && signer.Until == 0`, ``},
		{"SignedBy ignores the error", "TestSignedBy",
			`err == nil &&`, `(err == nil || true) &&`},
	}),

	removalsIn("node", "membership/service.go", []removal{
		{"any member answers for a service", "TestDialChecksWhoAnswers",
			`w.ID != peer`, `false`},
		{"a program takes the control service", "TestDialChecksWhoAnswers",
			"(net.Listener, error) {\n\tif service == \"\" ||", "(net.Listener, error) {\n\tif"},
	}),

	removalsIn("node", "membership/port.go", []removal{
		{"any member answers for memberlist", "TestDialChecksWhoAnswers",
			`a.Name != "" && a.Name != w.ID`, `false`},
		{"a silent connection stays open", "TestSilentConnectionsAreClosed",
			`c.SetDeadline(time.Now().Add(helloTimeout))`, ``},
		{"streams have no bound", "TestStreamsAreBounded",
			"default:\n\t\treturn\n", "default:\n"},
		{"an accepted stream outlasts the revocation", "TestForgetClosesStreams",
			`s.Of(id)`, ``},
		{"a packet of any kind is a message", "TestMessagesNeedTheirSeal",
			`case kind == forNode:`, `case kind == forNode, kind == forLedger:`},
		{"a packet needs no seal", "TestMessagesNeedTheirSeal",
			"case err != nil:\n\tcase kind", "case err != nil:\np.hear(id, packet)\n\tcase kind"},
		{"the ledger file is not read", "TestLedgerFile",
			`loadLedger(p.self.Ledger, cfg.Guests.Ledger)`, `loadLedger(p.self.Ledger, "")`},
		{"a peer starts although its ledger file is unreadable", "TestLedgerFile",
			`err == nil && unread != nil`, `false`},
		{"refusals are not logged", "TestRefusalsAreNamed",
			`stranger.Leave(handshake.Blame(err))`, `stranger.Leave(handshake.Blame(nil))`},
	}),

	removalsIn("node", "membership/strangers/report.go", []removal{
		{"each refusal is a line in the log", "TestReports",
			`if r.timer == nil {`, `if true {`},
	}),

	removalsIn("node", "membership/gossip.go", []removal{
		{"memberlist does not encrypt", "TestKnownKeysOfLinksAndGossip",
			`g.port.self.TrainingKey("memberlist")`, `nil`},
		{"memberlist has a key that visitors know", "TestKnownKeysOfLinksAndGossip",
			`g.port.self.TrainingKey("memberlist")`, `g.port.self.Hello`},
		{"messages are sent in the clear", "TestGossipEncrypts",
			`sealed := g.port.self.Seal(forNode, b)`, `sealed := b`},
		{"a stream carries messages of any kind", "TestMessagesNeedTheirSeal",
			`err == nil && kind == forNode`, `err == nil && kind != 0`},
		{"gossip does not spread the ledger", "TestLedgerSpreadsByGossip",
			`return d.g.port.self.Ledger.Encode()`, `return nil`},
	}),

	removalsIn("node", "membership/node.go", []removal{
		{"a message may name another sender", "TestGuestEndsNothing",
			` || m.From != from`, ``},
		{"a guest ends the run", "TestGuestEndsNothing",
			`return GuestOf(id) == "" ||`, `return true ||`},
		{"each peer gives out all uses", "TestOneUse",
			`p.self.Compare.Store(new(n.compareUses))`, ``},
	}),

	removalsIn("node", "membership/guest.go", []removal{
		{"guests know the key of the owner's links", "TestKnownKeysOfLinksAndGossip",
			`c.Private("links")`, `c.Shared("links")`},
		{"Forget informs no other peer", "TestForgetExchangesLedgers",
			`n.gossip.port.compare(ctx, others)`, ``},
		{"Forget misses the uses that it learns of", "TestForgetExchangesLedgers",
			`return n.ledger().Forget(guest, present)`, `return nil`},
		{"a ledger on a stream has no bound", "TestLedgerOnAStreamIsBounded",
			`min(int64(size), maxLedger)`, `int64(size)`},
		{"a forgotten guest stays in the view", "TestForgetEndsAPause",
			`if l.Forgotten(p.ID) {`, `if false {`},
		{"the ledger is not saved", "TestLedgerFile",
			`saveLedger(n.ledger(), n.cfg.Guests.Ledger)`, `saveLedger(n.ledger(), "")`},
		{"a foreign line ends the ledger file", "TestLedgerFileIsPrivateAndSurvivesOtherLines",
			`_ = l.Merge(entry)`, "if l.Merge(entry) != nil {\nbreak\n}"},
		{"others can read the ledger file", "TestLedgerFileIsPrivateAndSurvivesOtherLines",
			`0o600`, `0o644`},
	}),

	removalsIn("node", "membership/admission.go", []removal{
		{"a newcomer need not answer", "TestNewcomerMustAnswer",
			`case lives:`, `case lives || true:`},
		{"an answer counts for ever", "TestNewcomerMustAnswer",
			`time.Since(check.passed[m.From]) < validFor`, `(validFor > 0 && !check.passed[m.From].IsZero())`},
		{"checks of newcomers have no bound", "TestChecksOfNewcomersAreBounded",
			` || check.asked == maxChecks`, ``},
	}),

	removalsIn("node", "membership/loop.go", []removal{
		{"an answer counts in the next view", "TestNewcomerMustAnswer",
			`clear(l.joinCheck.passed)`, ``},
	}),

	removalsIn("node", "membership/internal/consensus/message.go", []removal{
		{"a guest asks to join for another ID", "membership/TestJoinRequestNamesOnlyItsSender",
			` || m.Newcomers[0].ID != m.From`, ``},
		{"messages have no bound", "TestDecodeNotMessages",
			`len(b) > maxMessage`, `false`},
	}),

	removalsIn("node", "membership/ticket.go", []removal{
		{"a guest issues tickets", "TestWhoMayControl",
			`case c.Guest != "":`, `case false:`},
		{"a ticket has any number of uses", "TestInvitationBecomesTheTerms",
			` || i.Uses > MaxUses`, ``},
		{"a ticket lacks its limit", "TestInvitationBecomesTheTerms",
			`role, i.Uses)`, `role, 0)`},
		{"every ticket gives the secret", "TestInvitationBecomesTheTerms",
			`case i.Owner:`, `default:`},
		{"a visit makes a guest", "TestWhoMayControl",
			`t.redeem(ctx, true)`, `t.redeem(ctx, false)`},
	}),

	removalsIn("node", "membership/config.go", []removal{
		{"a peer takes a short secret", "TestConfigValidate",
			`len(c.Secret) < minSecret`, `false`},
		{"an owner has the ID of a guest", "TestOwnerHasNoIDOfAGuest",
			`GuestOf(c.ID) != CredentialOf(c.Secret).Guest`, `false`},
		{"a program alone has a fixed secret", "TestFromEnvNothing",
			`true, randomBytes(32)`, `true, make([]byte, 32)`},
		{"children inherit the secret", "TestFromEnv",
			`Env: "RINGRUN_SECRET", Secret: true,`, `Env: "RINGRUN_SECRET",`},
	}),

	removalsIn("relay", "membership/internal/relay/seeker.go", []removal{
		{"a guest reports the deaths of others", "TestGuestReportsOnlyItsOwnDeaths",
			`return trust.GuestOf(id) != guest`, `return false`},
	}),

	removalsIn("relay", "membership/internal/relay/pool.go", []removal{
		{"any member takes over a kept connection", "TestKeptConnectionIsWithThePeerOfTheHello",
			`cfg = trust.Expect(cfg, id)`, `_ = trust.Expect(cfg, id)`},
	}),

	removalsIn("relay", "membership/internal/relay/dial.go", []removal{
		{"a relay answers a peer in the place of another", "TestRelayCannotAnswerForAHiddenPeer",
			`to.Addr() != VirtualAddr(w.ID)`, `false`},
		{"a dialed stream outlasts the revocation", "membership/TestForgetClosesStreams",
			`s.Of(m.ID)`, ``},
	}),

	removalsIn("relay", "membership/internal/relay/client.go", []removal{
		{"a relay answers a tool in the place of another", "TestRelayCannotAnswerForAHiddenPeer",
			`VirtualAddr(m.ID) != virtualAddr`, `false`},
	}),

	removalsIn("relay", "membership/internal/relay/streams.go", []removal{
		{"a relay dials any address", "TestRelayReachesOnlyMembers",
			`id != "" && !n.routes.relayed(to)`, `!n.routes.relayed(to)`},
		{"tokens can be guessed", "TestDialBackNeedsItsToken",
			`rand.Read(token)`, `rand.Read(nil)`},
		{"any token is right", "TestDialBackNeedsItsToken",
			`answer := r.pending[string(token)]`,
			"var answer chan *Stream\nfor other := range r.pending {\ntoken, answer = []byte(other), r.pending[other]\n}"},
		{"relayed streams have no bound", "TestRelayIsFull",
			`make(chan struct{}, MaxRelayed)`, `make(chan struct{}, 2*MaxRelayed)`},
	}),

	removalsIn("relay", "membership/internal/relay/packets.go", []removal{
		{"a relay sends packets to any address", "TestRelayReachesOnlyMembers",
			` && n.routes.id(p.to) != ""`, ``},
		{"packets are relayed without end", "TestRelayReachesOnlyMembers",
			`p.hops > 0 && `, ``},
	}),

	removalsIn("relay", "membership/internal/relay/conn.go", []removal{
		{"frames have no bound", "TestFrameIsBounded",
			`size > maxBody`, `false`},
	}),

	removalsIn("relay", "membership/internal/relay/stun.go", []removal{
		{"STUN amplifies a stranger's traffic", "TestMayAnswer",
			`size >= longestAnswer && `, ``},
	}),

	removalsIn("relay", "membership/internal/relay/detector.go", []removal{
		{"any peer answers for a newcomer", "membership/TestNewcomerMustAnswer",
			`err == nil && w.ID == id`, `err == nil && w.ID != ""`},
	}),

	removalsIn("relay", "membership/internal/relay/mux.go", []removal{
		{"streams of a tunnel have no bound", "TestTunnelIsBounded",
			` || len(m.streams) >= 2*maxMuxed`, ``},
		{"a stream of a tunnel has no window", "TestTunnelIsBounded",
			` && s.owed <= streamWindow`, ``},
	}),
)
