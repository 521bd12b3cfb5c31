package ranks

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// The first answer is lost on its way. The launcher asks again, and gets the seat that was meant for it.
func TestSeatSurvivesALostAnswer(t *testing.T) {
	var founder seats
	founder.init(member{Size: 4, Beside: 2}, true)

	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		answer := founder.answer(r.URL.Query())
		if requests.Add(1) == 1 {
			panic(http.ErrAbortHandler)
		}
		_ = json.NewEncoder(w).Encode(answer)
	}))
	defer server.Close()

	seat, err := AskSeat(t.Context(), &runs.Client{HTTP: server.Client()}, server.Listener.Addr().String(), 2, 2)
	if want := (Seat{Node: 1, Nodes: 2, First: 2, Size: 4}); err != nil || seat != want {
		t.Errorf("seat %+v, error %v; want %+v", seat, err, want)
	}
}
