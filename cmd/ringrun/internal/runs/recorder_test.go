package runs

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"
)

// A busyClock is a peer that notices each request late, and whose clock is ahead by this much.
type busyClock time.Duration

func (ahead busyClock) RoundTrip(*http.Request) (*http.Response, error) {
	time.Sleep(20 * time.Millisecond)
	answer := httptest.NewRecorder()
	fmt.Fprint(answer, time.Now().Add(time.Duration(ahead)).UnixNano())
	return answer.Result(), nil
}

func TestClockOfBusyPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for ahead, tolerance := range map[time.Duration]time.Duration{0: 0, time.Hour: 10 * time.Millisecond, -time.Second: 10 * time.Millisecond} {
			client := &Client{HTTP: &http.Client{Transport: busyClock(ahead)}}
			got, err := client.ClockOf(t.Context(), "peer")
			if err != nil || (time.Duration(got)-ahead).Abs() > tolerance {
				t.Errorf("a clock that is %v ahead: got %v, %v", ahead, time.Duration(got), err)
			}
		}
	})
}
