package report

import (
	"fmt"
	"math"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
)

// tolerance is how far a prediction may be from the measured step, as a share of that, and still be shown.
const tolerance = 0.25

// nearPrediction returns the predicted step of m in ms, or 0 if there is none within the tolerance.
func (s *Study) nearPrediction(m, one Measurement) float64 {
	if m.Peers == 1 {
		return 0
	}
	p, err := s.setupOf(m, one).Predict()
	predicted := 1e3 * p.Step.Seconds()
	if err != nil || math.Abs(predicted-m.StepMS) > tolerance*m.StepMS {
		return 0
	}
	return predicted
}

// setupOf describes the run of m to package plan. The times come from the run of one peer, and the links from the survey.
// m supplies only what one peer cannot show of the program: its bytes, how early in a step it begins to send them, and
// the time of its own code around the passes.
func (s *Study) setupOf(m, one Measurement) plan.Setup {
	setup := plan.Setup{
		Peers:   m.Peers,
		Slots:   m.Peers,
		Compute: max(duration(one.passesMS()*m.workOfAPeer(one)), 1),
		Update:  max(duration(one.StepMS-one.ComputingMS+m.ComputingMS-m.passesMS()), 0),
	}
	if !m.isRankScript() && m.passesMS() > 0 {
		setup.Forward = min(max(1-m.overlappingMS/m.passesMS(), 0.01), 0.99)
		setup.Late = m.overlappingMS == 0
	}

	switch {
	case s.Survey.Emulated != nil: // each peer has a link of its own
		setup.Slots, setup.Link = 1, *s.Survey.Emulated
	case m.Hosts > 1:
		setup.Slots, setup.Link = (m.Peers+m.Hosts-1)/m.Hosts, s.Survey.Among(m.On).Limit()
	}

	// In a ring of n, each member sends 2(n-1)/n vectors. With two levels, the members of the ring are the hosts.
	members, sent := float64(m.Peers), m.Sent
	if m.sentWithin > 0 && m.Hosts > 1 {
		members, sent = float64(m.Hosts), (m.Sent-m.sentWithin)*float64(m.Peers)/float64(m.Hosts)
	}
	setup.Width = 1
	setup.Params = max(1, int(sent*members/(2*(members-1))))
	return setup
}

func duration(ms float64) time.Duration { return time.Duration(ms * 1e6) }

// predictionNotes returns a note if a row has no prediction.
func (s *Study) predictionNotes() []string {
	for _, part := range s.sections() {
		for _, r := range part.Rows {
			if r.Peers > 1 && r.PredictedMS == 0 && !part.IsUnknown {
				return []string{fmt.Sprintf("A predicted step is shown only within %.0f %% of the measured one. It assumes equal, idle CPUs for every peer.", 100*tolerance)}
			}
		}
	}
	return nil
}
