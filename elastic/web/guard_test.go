package web

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestCookieNeedsTheToken(t *testing.T) {
	const token = "0123456789abcdef"
	s := New(Config{Token: token})
	defer s.Close()

	for value, want := range map[string]int{token: 200, "": 401, token[:15]: 401, token + "0": 401, "1" + token[1:]: 401} {
		r := httptest.NewRequest(http.MethodGet, "http://localhost:7464/app.js", nil)
		r.AddCookie(&http.Cookie{Name: "ringrun-7464", Value: value})
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)

		if w.Code != want || (want == 401 && w.Body.Len() > 200) {
			t.Errorf("cookie %q: status %d with %d bytes, want %d", value, w.Code, w.Body.Len(), want)
		}
	}
}

func TestOtherSitesCannotEmbedThePage(t *testing.T) {
	s := New(Config{})
	defer s.Close()
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://localhost/", nil))

	for name, want := range map[string]string{"Content-Security-Policy": "frame-ancestors 'none'", "Cross-Origin-Resource-Policy": "same-origin"} {
		if got := w.Header().Get(name); !strings.Contains(got, want) {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}
