package membership

import "net/http"

// acceptDeaths adds the request "POST /dead?id=ID&id=ID" to a control handler. With it a launcher passes on its proof
// that peers are dead, where no probe can find that out, as after their host has booted at another address. The
// launcher repeats the request; see consensus.Agreement.MarkReportedDead.
func (n *Node) acceptDeaths(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost || r.URL.Path != "/dead" {
			next.ServeHTTP(w, r)
			return
		}

		// A guest may otherwise control its own peers, but these would pass the proof on in their votes.
		if GuestOf(r.TLS.PeerCertificates[0].Subject.CommonName) != "" {
			http.Error(w, "only the owner of the run may report that peers are dead", http.StatusForbidden)
			return
		}

		// Without a view, the node's loop may not be running.
		if len(n.members()) > 0 {
			n.call(func(l *loop) { l.agreement.MarkReportedDead(r.URL.Query()["id"]) })
		}
	})
}
