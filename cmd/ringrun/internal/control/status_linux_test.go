package control

import (
	"fmt"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
)

func TestApart(t *testing.T) {
	lost := runs.Answer{Peer: elastic.StatusPeer{ID: "p99-0"}, Err: runs.ErrMute}
	late := runs.Answer{Peer: elastic.StatusPeer{ID: "p98-0"}, Err: runs.Missing{Text: "joining 3s"}}
	during := aPart(3, 0, 3)
	during[2].Status = aPart(2, 0, 4)[2].Status // has not heard of the view in which p03 is missing
	for _, tt := range []struct {
		all  []runs.Answer
		want string
	}{
		{aPart(2, 0, 64), ""},
		{append(aPart(2, 0, 3), lost), ""},
		{during, ""},
		{append(aPart(2, 0, 3), late), "the group is still forming: of 4 workers, 3 with p00-0, 1 in no view yet (p98-0)"},
		{append(append(aPart(4, 0, 40), aPart(2, 40, 60)...), lost, late),
			"the group has split: of 62 workers, 40 with p00-0, 20 with p40-0, 1 in no view yet (p98-0), 1 without an answer (p99-0)"},
	} {
		if got := describeSplit(tt.all); got != tt.want {
			t.Errorf("got  %q\nwant %q", got, tt.want)
		}
	}
}

// aPart are peers that answer, and know no others than these.
func aPart(epoch uint64, from, to int) (part []runs.Answer) {
	var peers []elastic.StatusPeer
	for i := from; i < to; i++ {
		peers = append(peers, elastic.StatusPeer{ID: fmt.Sprintf("p%02d-0", i), Addr: fmt.Sprint("10.0.0.1:", 4000+i)})
	}
	for i, p := range peers {
		part = append(part, runs.Answer{Peer: p, Status: elastic.Status{ID: p.ID, Epoch: epoch, Rank: i, Peers: peers}})
	}
	return part
}
