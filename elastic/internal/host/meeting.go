package host

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/ringrun/ringrun/allreduce"
)

// A meeting has three collectives, and no other wait:
//
//  1. All peers gather their offers. Those with equal keys are a team.
//  2. The first of each team creates the file, and sends it to the others' mailboxes. A barrier follows.
//  3. All peers gather whether they have mapped the file.

// An offer is what a peer says in a meeting.
type offer struct {
	Key       string
	Mailbox   address
	Objection string
}

// An address says how to send a file to a peer. Any process of the host can write to the socket, so the message has a
// token that only the peers know.
type address struct{ Socket, Token string }

// maxObjection is how many characters of another peer's objection are shown.
const maxObjection = 300

// parseOffer reads the offer of another peer.
func parseOffer(text []byte) offer {
	var o offer
	if json.Unmarshal(text, &o) != nil {
		return offer{Objection: "a peer has sent a malformed offer"}
	}

	printable := func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return '?'
	}
	o.Objection = fmt.Sprintf("%.*s", maxObjection, strings.Map(printable, o.Objection))
	return o
}

// Meet forms new teams among the peers of c, or gives up if one of them objects. Its errors are those of c.
func (p *Peer) Meet(ctx context.Context, c *allreduce.Comm, size Size) error {
	p.EndTeam()
	p.closeTeam()

	box, boxErr := openMailbox()
	defer box.close()
	offers, err := gatherOffers(ctx, c, offer{Key: p.Key, Mailbox: box.address, Objection: p.objection})
	if err != nil {
		return err
	}
	if !anyTeam(offers) {
		p.metOn = c.Done()
		p.agreed = c.Size() < p.peers // until the view changes
		return nil
	}
	if p.heedObjections(c, offers) {
		return nil
	}

	ranks := teamOf(offers, c.Rank())
	failure := boxErr
	if failure == nil && len(ranks) > 1 && ranks[0] == c.Rank() {
		failure = sendNewFile(size.fileBytes(len(ranks)), offers, ranks)
	}
	if err := c.Barrier(ctx); err != nil {
		return err
	}

	if failure == nil && len(ranks) > 1 {
		p.team, failure = openTeam(box, slices.Index(ranks, c.Rank()), len(ranks), size)
	}
	var result offer
	if failure != nil && len(ranks) > 1 {
		result.Objection = fmt.Sprintf("the system cannot share it (%v)", failure)
	}
	results, err := gatherOffers(ctx, c, result)
	if err != nil || p.heedObjections(c, results) {
		p.closeTeam()
		return err
	}

	p.metOn = c.Done()
	if p.team != nil {
		p.team.endWith(c.Done())
	}
	return nil
}

func gatherOffers(ctx context.Context, c *allreduce.Comm, mine offer) ([]offer, error) {
	text, err := json.Marshal(mine)
	if err != nil {
		return nil, err
	}
	texts, err := c.Gather(ctx, text)
	if err != nil {
		return nil, err
	}

	offers := make([]offer, len(texts))
	for rank, text := range texts {
		offers[rank] = parseOffer(text)
	}
	return offers, nil
}

// heedObjections reports whether a peer objects. The group gives up only in a step of all its peers, since one that is
// left out would not learn of it.
func (p *Peer) heedObjections(c *allreduce.Comm, offers []offer) bool {
	first := slices.IndexFunc(offers, func(o offer) bool { return o.Objection != "" })
	if first < 0 {
		return false
	}

	p.metOn = c.Done()
	if c.Size() == p.peers {
		p.wants, p.agreed = false, false
		p.Report(offers[first].Objection)
	}
	return true
}

// anyTeam reports whether any host has several peers.
func anyTeam(offers []offer) bool {
	seen := map[string]bool{}
	for _, o := range offers {
		if seen[o.Key] {
			return true
		}
		seen[o.Key] = o.Key != ""
	}
	return false
}

// teamOf returns the ranks that share memory with a rank, itself included.
func teamOf(offers []offer, rank int) (ranks []int) {
	for other, o := range offers {
		if other == rank || o.Key != "" && o.Key == offers[rank].Key {
			ranks = append(ranks, other)
		}
	}
	return ranks
}

// sendNewFile creates the file of a team, and sends it to all its members.
func sendNewFile(bytes int, offers []offer, ranks []int) error {
	file, err := createFile(bytes)
	if err != nil {
		return err
	}
	defer file.Close()

	for _, rank := range ranks {
		if err := sendFile(file, offers[rank].Mailbox); err != nil {
			return err
		}
	}
	return nil
}
