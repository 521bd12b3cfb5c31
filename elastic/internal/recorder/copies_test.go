package recorder

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/ringrun/ringrun/elastic/blackbox"
)

// Guests may POST /blackbox, but must not write into the record of another peer.
//
// Promise: guests.
func TestWhoSendsWhichBox(t *testing.T) {
	for _, tt := range []struct {
		client, box string
		padding     int
		want        int
	}{
		{"p1", "p1", 0, http.StatusOK},
		{"g@0000000a", "g@0000000a", 0, http.StatusOK},
		{"g@0000000a", "p1", 0, http.StatusForbidden},
		{"g@0000000a", "h@0000000b", 0, http.StatusForbidden},
		{"g@0000000a", "g@0000000a", maxUpdate, http.StatusBadRequest},
	} {
		update, _ := json.Marshal(boxUpdate{Header: blackbox.Header{Run: "r", ID: tt.box}})
		body := append(bytes.Repeat([]byte(" "), tt.padding), update...)
		request := httptest.NewRequest(http.MethodPost, "/blackbox", bytes.NewReader(body))
		request.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{Subject: pkix.Name{CommonName: tt.client}}}}

		r := &Recorder{heldCopies: heldCopies{run: "r", holder: "p0"}}
		response := httptest.NewRecorder()
		r.Receive(response, request)
		if isKept := len(r.heldCopies.all()) > 0; response.Code != tt.want || isKept != (tt.want == http.StatusOK) {
			t.Errorf("%+v: status %d, and the box is kept: %v", tt, response.Code, isKept)
		}
	}
}
