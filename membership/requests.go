package membership

import (
	"net/http"
	"net/netip"
)

// addOwnRequests adds to a control handler the requests that the node answers itself. They are for launchers.
func (n *Node) addOwnRequests(next http.Handler) http.Handler {
	handlers := map[string]http.HandlerFunc{"/dead": n.acceptDeaths, "/move": n.acceptMove}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		handle := handlers[r.URL.Path]
		switch {
		case r.Method != http.MethodPost || handle == nil:
			next.ServeHTTP(w, r)
		case GuestOf(r.TLS.PeerCertificates[0].Subject.CommonName) != "":
			// A guest may otherwise control its own peers, but these would pass a proof of death on in their votes.
			http.Error(w, "only the owner of the run may report that peers are dead, or move one", http.StatusForbidden)
		case len(n.members()) > 0: // without a view, the node's loop may not be running
			handle(w, r)
		}
	})
}

// acceptDeaths handles "POST /dead?id=ID&id=ID". With it a launcher passes on its proof that peers are dead, where no
// probe can find that out, as after their host has booted at another address. The launcher repeats the request; see
// consensus.Agreement.MarkReportedDead.
func (n *Node) acceptDeaths(_ http.ResponseWriter, r *http.Request) {
	n.call(func(l *loop) { l.agreement.MarkReportedDead(r.URL.Query()["id"]) })
}

// acceptMove handles "POST /move?to=IP". The peer then acts as if its host had changed to that address; see move.go. A
// launcher asks for it when it has found a faster network after the peer has started.
func (n *Node) acceptMove(w http.ResponseWriter, r *http.Request) {
	ip, err := netip.ParseAddr(r.URL.Query().Get("to"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	to, err := n.gossip.port.own.changeTo(ip)
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	n.call(func(l *loop) { l.notices.moved(n.cfg.ID, to.String()) })
}
