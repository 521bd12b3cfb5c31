package planted

import "slices"

// rightsFaults remove the limits that a training puts on guests, and the guards of the web page.
var rightsFaults = slices.Concat(
	removalsIn("rights", "elastic/inspect.go", []removal{
		{"guests read logs", "TestRightsOfAGuest",
			`guestRequests = []string{`, `guestRequests = []string{"GET /output", `},
		{"guests read black boxes", "TestRightsOfAGuest",
			`guestRequests = []string{`, `guestRequests = []string{"GET /blackbox", `},
		{"guests stop the run", "TestRightsOfAGuest",
			`guestRequests = []string{`, `guestRequests = []string{"POST /end", `},
		{"other sites see what is observed", "TestConfidentialRequests",
			`s.Observed = nil`, ``},
	}),

	removalsIn("rights", "elastic/run.go", []removal{
		{"guests have the rights of other sites", "TestRightsOfAGuest",
			`= guestRequests`, `= publicRequests`},
	}),

	removalsIn("rights", "elastic/confidential.go", []removal{
		{"other sites read logs", "TestRequestsOfOtherSites",
			`publicRequests = []string{`, `publicRequests = []string{"GET /output",`},
		{"other sites make any request", "TestConfidentialRequests",
			`in.withholds(r) &&`, `false && in.withholds(r) &&`},
	}),

	removalsIn("rights", "elastic/observe.go", []removal{
		{"a guest keeps the black box of another peer", "TestCopyHolder",
			`case membership.GuestOf(p.ID) != "" &&`, `case false &&`},
	}),

	removalsIn("rights", "elastic/backups.go", []removal{
		{"backups go to guests", "TestBackupsGoToNoGuest",
			`seen[host] || membership.GuestOf(p.ID) != ""`, `seen[host]`},
	}),

	removalsIn("rights", "elastic/maskkeys.go", []removal{
		{"keys of the secure sum need no signature", "TestKeyOfTheSecureSumIsSigned",
			`!node.SignedBy(`, `false && !node.SignedBy(`},
	}),

	removalsIn("rights", "elastic/plan.go", []removal{
		{"a guest's weights count like the owner's", "TestDecide",
			`case s.guest == t.guest:`, `case true:`},
	}),

	removalsIn("rights", "elastic/status.go", []removal{
		{"a status does not show a guest", "TestOwnerPrevails",
			`membership.GuestOf(ids[r]) != ""`, `false && membership.GuestOf(ids[r]) != ""`},
	}),

	removalsIn("rights", "elastic/bound.go", []removal{
		{"a guest's gradients are not bounded", "TestGuestThatIsNotFinite",
			`membership.GuestOf(b.g.syncedID) != "",`, `false,`},
	}),

	removalsIn("rights", "elastic/internal/bound/bound.go", []removal{
		{"a guest is exempt from the bound", "TestExemptOwners",
			`v.OwnersExempt && !r.guest`, `v.OwnersExempt`},
	}),

	removalsIn("rights", "elastic/internal/recorder/copies.go", []removal{
		{"a guest writes into any black box", "TestWhoSendsWhichBox",
			`guest != "" && guest != membership.GuestOf(l.Header.ID)`,
			`false && guest != "" && guest != membership.GuestOf(l.Header.ID)`},
		{"updates of black boxes have no bound", "TestWhoSendsWhichBox",
			`http.MaxBytesReader(w, q.Body, maxUpdate)`, `q.Body`},
		{"copies of black boxes have no bound", "TestCopies",
			`len(s.boxes) == maxCopies`, `false`},
	}),

	removalsIn("rights", "elastic/internal/session/transports.go", []removal{
		{"a ticket does not override -tls never", "TestTicketOverridesTLSNever",
			` && !membership.CredentialOf(c.Membership.Secret).Invited`, ``},
		{"guests have the key of the owner's TCP links", "TestOwnersLinksNeedTheOwnersKey",
			`Secret:      own,`, `Secret:      append(own[:0], shared...),`},
		{"guests have the key of shared memory", "TestOwnersLinksNeedTheOwnersKey",
			`own, _ := membership.LinkKeys`, `_, own := membership.LinkKeys`},
		{"links are verified without the view", "TestLinksVerifyTheKeyOfTheView",
			`book.verify,`, `new(addressBook).verify,`},
	}),

	removalsIn("rights", "elastic/internal/session/links.go", []removal{
		{"any key of the run serves for a peer", "TestKeyOfTheView",
			`m.Key != fingerprint(c)`, `m.Key == ""`},
	}),

	removalsIn("page", "elastic/internal/pages/pages.go", []removal{
		{"the token does not depend on the secret", "TestPageTokenFollowsFromTheSecret",
			`hmac.New(sha256.New, c.Secret)`, `hmac.New(sha256.New, nil)`},
		{"a peer's page asks for no token", "elastic/TestPage",
			`Token: c.pageToken(l.Addr()), `, ``},
		{"the port of metrics has other routes", "elastic/TestMetricsPortServesNothingElse",
			`mux.Handle("GET /metrics", c.Counts)`,
			"mux.Handle(\"GET /metrics\", c.Counts)\nmux.Handle(\"/\", http.DefaultServeMux)"},
	}),

	removalsIn("page", "elastic/web/token.go", []removal{
		{"other hosts need no token", "TestNeedsToken",
			` || !loopback || shared()`, ` || shared()`},
		{"other users need no token", "TestNeedsToken",
			` || shared()`, ``},
	}),

	removalsIn("page", "elastic/web/web.go", []removal{
		{"any host name is accepted", "TestHost",
			`host != "localhost" &&`, `false && host != "localhost" &&`},
		{"any token is right", "TestToken",
			`[]byte(s.cfg.Token)) == 1`, `[]byte(s.cfg.Token)) == 1 || token != ""`},
		{"any cookie is right", "TestCookieNeedsTheToken",
			`s.isToken(c.Value)`, `c != nil`},
		{"a refused request is served", "TestCookieNeedsTheToken",
			`if !s.admits(w, r) {`, `if !s.admits(w, r) && false {`},
		{"scripts can read the cookie", "TestToken",
			`HttpOnly: true, `, ``},
		{"other sites can frame the page", "TestOtherSitesCannotEmbedThePage",
			`; frame-ancestors 'none'`, ``},
		{"open pages have no bound", "TestManyPages",
			`s.streams >= maxStreams || `, ``},
	}),
)
