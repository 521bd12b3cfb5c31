package shares

// A peer that is late now and then, by much more than the others, is one that these may go on without:
// they do so when it costs every one of them a good part of the time.
const (
	lateLoss  = 150 // per mille of the time that is lost by it, on average of lateMean looks
	lateMean  = 4
	lateLooks = 2   // with a late step, until it is suspected
	calmLooks = 25  // without one, until it is no longer
	sureLooks = 5   // that still lose time, until it is clear that nothing is gained
	restLooks = 150 // for which nobody is suspected then
)

// A Detector finds that peer. Like a Balance it decides the same on all peers.
type Detector struct {
	whom  int       // rank + 1; 0: nobody
	lost  []average // by each peer
	looks int       // one after another without a late step of the one that is suspected
	vain  int       // that lost time although others need not wait
	rest  int       // looks until somebody may be suspected again
}

// An average is of what a peer has lost lately.
type average struct {
	perMille int
	looks    int // with something in it, since there was nothing
}

func (a *average) see(lost int) {
	if lost > 0 {
		a.looks++
	}
	if a.perMille += (lost - a.perMille) / lateMean; a.perMille < lateLoss/lateMean {
		*a = average{perMille: a.perMille}
	}
}

// Update takes how much time each peer has lost lately by being late, per mille, and whether a
// step went on without the one that is suspected. It returns the rank of the one that is from
// now on, or -1.
func (s *Detector) Update(lost []int, spared bool) int {
	s.rest = max(s.rest-1, 0)
	if s.whom > 0 {
		s.stay(lost[s.whom-1], spared)
		return s.whom - 1
	}
	if len(s.lost) != len(lost) {
		s.lost = make([]average, len(lost))
	}
	worst, second := 0, 0
	for i := range lost {
		s.lost[i].see(lost[i])
		if l := s.lost[i].perMille; l > s.lost[worst].perMille {
			worst, second = i, s.lost[worst].perMille
		} else if i != worst {
			second = max(second, l)
		}
	}
	// That all wait for each other is nobody's fault.
	if w := s.lost[worst]; w.perMille >= lateLoss && w.perMille >= 2*second && w.looks >= lateLooks && s.rest == 0 {
		*s = Detector{whom: worst + 1}
	}
	return s.whom - 1
}

// stay says whether the one that is suspected still is.
func (s *Detector) stay(lost int, spared bool) {
	switch {
	case spared:
		s.looks, s.vain = 0, 0
	case lost >= lateLoss:
		s.looks = 0
		s.vain++
	default:
		s.looks++
	}
	if s.vain >= sureLooks {
		*s = Detector{rest: restLooks}
	} else if s.looks >= calmLooks {
		*s = Detector{}
	}
}
