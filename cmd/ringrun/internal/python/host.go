package python

import (
	"math"

	"github.com/ringrun/ringrun/elastic/loop/adapter"
)

// This file is the peer's part in the model of a host. The peers form a team and sum the means; their scripts make the
// update, with the bits of torch's own. See host.py.

// leastShared is the size of the smallest model that gains by that, in bytes of trained weights.
const leastShared = 1 << 20

// hostNeeds is what a script says about sharing its model.
type hostNeeds struct {
	Room      adapter.Room
	Objection string
}

// onHost tells the script about the team of a step.
type onHost struct {
	Team   *team   `json:"team,omitempty"`  // if it is a new one; its file has been sent
	Means  bool    `json:"means,omitempty"` // they are in that file
	Factor float64 `json:"factor"`          // by which they were multiplied
}

type team struct {
	Member  int `json:"member"`
	Members int `json:"members"`
	Means   int `json:"means"` // offsets in the file
	Room    int `json:"room"`
}

// Objection implements adapter.Sharer.
func (m *model) Objection() string { return m.objection }

// Factor implements adapter.Rescaler. The gradients were divided by the amount that the script expected; see
// Stepper.accept in stepper.py.
func (m *model) Factor(votes []float64) float64 {
	ballots, _ := m.splitVotes(votes)
	amount := 0.0
	for _, b := range readBallots(ballots, claim{}) {
		amount += b[ballotAmount]
	}

	factor := m.script.request.Expected / amount
	if !(factor > 0) || math.IsInf(factor, 0) || math.Abs(factor-1) <= 1e-13*max(factor, 1) {
		return 1
	}
	return factor
}

// describeTeam prepares the update of a team, and returns nil if the script is in none.
func (p *peer) describeTeam() (*onHost, error) {
	m, host := p.model, p.adapter.Host()
	now := host.Team()
	if now.File == nil {
		return nil, nil
	}

	told := &onHost{Means: host.HasMeans(), Factor: m.Factor(m.votes)}
	if told.Means {
		m.side = 1 - p.adapter.Side()
	} else if told.Factor != 1 { // in the script this would count as a change of the means
		for i := range p.adapter.Params {
			adapter.Scale(p.adapter.Homes(i)[m.side], told.Factor)
		}
	}

	if now == p.team {
		return told, nil
	}
	p.team = now
	told.Team = &team{now.Member, now.Members, now.MeansAt, now.RoomAt}
	return told, p.script.weights.send(now.File)
}
