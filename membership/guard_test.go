package membership

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/trust"
)

// credential redeems a new ticket, which is good for an hour, as a guest or as a visitor.
func (w *world) credential(at *Node, visit bool) []byte {
	w.Helper()
	c, err := at.gossip.port.Dial(w.ctx, at.Addr())
	if err != nil {
		w.Fatal(err)
	}
	defer c.Close()

	ticket := w.invite(1, at)
	terms, _ := trust.ParseTerms(ticket.Until, ticket.Terms)
	secret, err := hello.Redeem(c, ticket.Run, ticket.Key, ticket.Until, trust.NewHolder(terms, visit))
	if err != nil {
		w.Fatal(err)
	}
	return secret
}

// forget shuts out the guest that has a credential.
func (w *world) forget(at *Node, secret []byte) {
	w.Helper()
	if err := at.Forget(w.ctx, CredentialOf(secret).Guest); err != nil {
		w.Fatal(err)
	}
}

// port opens a port without gossip or a node behind it.
func (w *world) port(cfg Config) *port {
	w.Helper()
	p, err := listen(w.config(cfg).withDefaults())
	if err != nil {
		w.Fatal(err)
	}
	w.Cleanup(func() { p.Shutdown() })
	return p
}

// requestBy returns a request, such as "GET /status", on a connection that the holder of a secret has opened.
func (w *world) requestBy(secret []byte, request string) *http.Request {
	method, path, _ := strings.Cut(request, " ")
	r := httptest.NewRequestWithContext(w.ctx, method, path, nil)
	r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{mustTLS(w.T, secret, "run").Certificates[0].Leaf}}
	return r
}

// TestGuardChecksEachRequest bypasses the hello, as a connection does that was opened earlier or under another ID.
//
// Promise: guests.
func TestGuardChecksEachRequest(t *testing.T) {
	inMemory(t, func(w *world) {
		owner := w.start(Config{ID: "p0"})
		guest := w.credential(owner, false)
		visitor := w.credential(owner, true)
		requests := []string{"GET /read", "POST /write", "POST /read", "HEAD /read", "GET /write", "GET /read/more", "GET /rea", "GET /"}

		passes := func(who string, secret []byte, want []string) {
			w.Helper()
			var got []string
			note := func(_ http.ResponseWriter, r *http.Request) { got = append(got, r.Method+" "+r.URL.Path) }
			guard := owner.gossip.port.guard(http.HandlerFunc(note), requests[:2])
			for _, request := range requests {
				guard.ServeHTTP(httptest.NewRecorder(), w.requestBy(secret, request))
			}
			if !slices.Equal(got, want) {
				w.Errorf("%s may %q, want %q", who, got, want)
			}
		}
		passes("the owner", []byte(testSecret), requests)
		passes("the owner of another run", randomBytes(minSecret), nil)
		passes("a guest", guest, requests[:2])
		passes("a visitor", visitor, requests[:1])

		w.forget(owner, guest)
		passes("a forgotten guest", guest, nil)

		late := w.credential(owner, false)
		owner.Close() // an hour of gossip takes time to compute
		time.Sleep(time.Hour)
		passes("a guest whose ticket has expired", late, requests[:2])
		passes("a visitor whose ticket has expired", visitor, nil)
	})
}

// A request such as GET /trace lasts as long as its client wants.
//
// Promise: guests.
func TestForgetEndsRequests(t *testing.T) {
	inMemory(t, func(w *world) {
		owner := w.start(Config{ID: "p0"})
		guest := w.credential(owner, false)

		var ended error
		follow := func(_ http.ResponseWriter, r *http.Request) {
			w.forget(owner, guest)
			synctest.Wait()
			ended = r.Context().Err()
		}
		guard := owner.gossip.port.guard(http.HandlerFunc(follow), []string{"GET /trace"})
		guard.ServeHTTP(httptest.NewRecorder(), w.requestBy(guest, "GET /trace"))

		if !errors.Is(ended, context.Canceled) {
			w.Errorf("the request of a forgotten guest has the error %v, want %v", ended, context.Canceled)
		}
	})
}

// On its own peers a guest passes the guard, so the node's own requests need a check of their own.
//
// Promise: guests.
func TestOnlyTheOwnerReportsDeathsAndMoves(t *testing.T) {
	inMemory(t, func(w *world) {
		owner := w.start(Config{ID: "p0"})
		w.see(1, owner)
		guest := w.credential(owner, false)
		handler := owner.addOwnRequests(http.NotFoundHandler())

		for request, want := range map[string]int{
			"POST /dead?id=p1": http.StatusForbidden, "POST /move?to=127.0.0.2": http.StatusForbidden, "GET /dead?id=p1": http.StatusNotFound,
		} {
			response := httptest.NewRecorder()
			handler.ServeHTTP(response, w.requestBy(guest, request))
			if response.Code != want {
				w.Errorf("%s: status %d, want %d", request, response.Code, want)
			}
		}
	})
}

// TestControlClientChecksWhoAnswers has a guest answer. The welcome of a control stream is not signed.
//
// Promise: relays.
func TestControlClientChecksWhoAnswers(t *testing.T) {
	inMemory(t, func(w *world) {
		owner := w.start(Config{ID: "p0"})
		w.see(1, owner)
		secret := w.credential(owner, false)
		serve := func(http.ResponseWriter, *http.Request) { w.Error("the guest has got the request") }
		guest := w.port(Config{ID: "g", Secret: secret, Control: http.HandlerFunc(serve)})
		guest.self.ID = "p1"

		client, _ := owner.ControlClient()
		if _, err := client.Get("http://" + guest.relay.Addr().String()); err == nil || !strings.Contains(err.Error(), `instead of "p1"`) {
			w.Errorf("a guest that claims to be p1: %v", err)
		}

		// A node without a view asks any guest, except a forgotten one.
		newcomer := &Node{gossip: owner.gossip}
		id := CredentialOf(secret).ID("g")
		before := newcomer.mayAnswer(id, "")
		w.forget(owner, secret)
		if after := newcomer.mayAnswer(id, ""); !before || after {
			w.Errorf("the guest may answer: %v, and when it is forgotten: %v", before, after)
		}
	})
}

func TestShortSecretGivesNoKeys(t *testing.T) {
	short := randomBytes(15)
	if _, err := TLS(short, "run", "a"); err == nil {
		t.Error("TLS takes 15 bytes")
	}
	if _, err := ControlClient(short, "run"); err == nil {
		t.Error("ControlClient takes 15 bytes")
	}
}

// Promise: hostile traffic.
func TestSilentConnectionsAreClosed(t *testing.T) {
	inMemory(t, func(w *world) {
		p := w.port(Config{ID: "p0", Control: http.NotFoundHandler()})
		tool := hello.New("run", "control", []byte(testSecret))

		for when, kind := range map[string]byte{"before the hello": 0, "before TLS": hello.Control, "before the service's name": hello.Service, "before the ledger": hello.Ledger} {
			c, err := p.Dial(w.ctx, p.relay.Addr().String())
			if err == nil && kind != 0 {
				_, err = tool.Dial(c, kind)
			}
			if err != nil {
				w.Fatal(err)
			}

			c.SetDeadline(time.Now().Add(controlTimeout + time.Second))
			if _, err := io.ReadAll(c); errors.Is(err, os.ErrDeadlineExceeded) {
				w.Errorf("a connection that is silent %s stays open", when)
			}
			c.Close()
		}
	})
}

func TestStreamsAreBounded(t *testing.T) {
	inMemory(t, func(w *world) {
		p := w.port(Config{ID: "p0"})
		dialer := w.port(Config{ID: "p1"})
		for range maxStreams - 1 {
			p.slots <- struct{}{}
		}

		for _, wantOpen := range []bool{true, false} {
			s, _, err := dialer.relay.Dial(w.ctx, p.relay.Addr().String(), hello.Hold)
			if err != nil {
				w.Fatal(err)
			}
			if got := staysOpen(s); got != wantOpen {
				w.Errorf("the stream stays open: %v, want %v", got, wantOpen)
			}
		}
	})
}

// staysOpen reports whether a stream lasts for a second of virtual time.
func staysOpen(c net.Conn) bool {
	c.SetDeadline(time.Now().Add(time.Second))
	_, err := io.ReadAll(c)
	return errors.Is(err, os.ErrDeadlineExceeded)
}
