package backup

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestWatchdog checks that a request fails for a folder that hangs, but not for a slow network.
func TestWatchdog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answers := make(chan struct{})
		store := WithWatchdog(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			<-answers
			_, _ = io.Copy(w, r.Body)
		}))
		check := func(body io.Reader, status int, text string, wait time.Duration) {
			t.Helper()
			began := time.Now()
			got := httptest.NewRecorder()
			store.ServeHTTP(got, httptest.NewRequest(http.MethodPut, "/", body))
			if got.Code != status || strings.TrimSpace(got.Body.String()) != text || time.Since(began) != wait {
				t.Errorf("got %d %q after %v, want %d %q after %v", got.Code, got.Body, time.Since(began), status, text, wait)
			}
		}
		check(nil, http.StatusServiceUnavailable, hangText, diskTime)
		check(nil, http.StatusServiceUnavailable, hangText, 0)

		close(answers)
		synctest.Wait()
		body, sender := io.Pipe()
		time.AfterFunc(time.Hour, func() { sender.Close() })
		check(body, http.StatusOK, "", time.Hour)
	})
}
