// Package planted shows that each rule of security has a test that fails without it.
//
// Its lists name the checks of records, lanes, handshakes, tickets, guests and the control port. An entry says how to
// remove one check from the source, and which test of the merge tier must then fail. When you add a check, add its
// entry. The full tier plants the faults one at a time, through an overlay that leaves the files alone:
//
//	TEST_TIER=full go test ./membership/internal/planted -timeout 2h
//
// The other tiers only verify that each entry still fits the source.
package planted
