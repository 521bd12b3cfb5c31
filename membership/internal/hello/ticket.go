package hello

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/membership/internal/trust"
)

// The two messages of a redemption (see package trust) on the wire. The request is part of the hello, the proofs of
// the handshake are made with the ticket's key, and the answer follows the holder's proof.

// ErrExpired reports that a ticket has expired by the acceptor's clock.
var ErrExpired = errors.New("the ticket has expired")

// Redeem shows a ticket to a peer, and returns the credential that it gives.
func Redeem(rw io.ReadWriter, run string, key []byte, until int64, h *trust.Holder) ([]byte, error) {
	party := handshake.Party{Format: handshake.Gossip.For(ticket), Run: run, ID: "ticket", Key: key}
	s, err := party.Dial(rw, handshake.Hello{Kind: ticket, Until: until, Extra: h.Request()})
	if err != nil {
		return nil, explain(err, run, ticket)
	}
	answer, err := party.Read(rw, credential)
	if err != nil {
		return nil, err
	}
	return h.Finish(answer, s.Sum("credential"))
}

// checkTicket refuses a hello with a ticket that this peer does not take. Outside a group it does not know which
// tickets are used.
func (d *Identity) checkTicket(w io.Writer, h handshake.Hello, grouped bool) error {
	switch _, ok := trust.ParseRequest(h.Until, h.Extra); {
	case !ok:
		return handshake.ErrStranger
	case d.Guest != "" || !grouped:
		return &handshake.Rejection{Reason: "this peer does not accept tickets"}
	case time.Now().Unix() >= h.Until:
		expired := &handshake.Rejection{Report: fmt.Sprintf("a client with a ticket that has expired at %v", time.Unix(h.Until, 0))}
		return errors.Join(expired, d.party.For(ticket).Write(w, handshake.Expired, nil))
	}
	return nil
}

// ticketKey returns the key of the ticket that a hello names, or nil if it is of another kind.
func (d *Identity) ticketKey(h handshake.Hello) []byte {
	if h.Kind != ticket {
		return nil
	}
	r, _ := trust.ParseRequest(h.Until, h.Extra) // checkTicket has seen it
	return d.TicketKey(r.Terms)
}

// answerTicket sends the answer to a holder that has proved that it has the ticket.
func (d *Identity) answerTicket(w io.Writer, s *handshake.Session) error {
	r, _ := trust.ParseRequest(s.Until, s.Extra) // likewise
	if compare := d.Compare.Load(); d.Use(r) && compare != nil {
		(*compare)()
	}
	answer, err := d.Answer(r, s.Sum("credential"))
	if err != nil {
		return err
	}
	return d.party.For(ticket).Write(w, credential, answer)
}
