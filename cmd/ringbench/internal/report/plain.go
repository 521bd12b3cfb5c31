package report

import "fmt"

// Plain stands in place of a kind of scaling for the plain program: a loop over Ring.Batches that runs as it did before it
// was wrapped, with Gorgonia's own machine and kernels. Its measurements have 0 peers.
const Plain = "plain"

// A Gain divides the speedup against the plain program into two factors.
type Gain struct {
	Scaling string `json:"scaling"`
	Peers   int    `json:"np"`

	// OfKernels compares one peer with the plain program, and OfPeers all peers with one. Total is their product.
	OfKernels float64 `json:"kernels"`
	OfPeers   float64 `json:"peers"`
	Total     float64 `json:"total"`
}

// WantsPlain reports whether the plain program can be measured. The first run shows that.
func (s *Study) WantsPlain() bool {
	return s.All[0].isWrapped && s.PlainFailure == nil
}

// AddPlain is Add for a measurement of the plain program.
func (s *Study) AddPlain(m Measurement) Measurement {
	m.Scaling = Plain
	m.Peers = 0
	m.CommunicatingMS, m.WaitingMS = 0, 0 // it reports no phases, so all its time has counted as idle

	// The plain program may be too slow for a whole epoch. Its own work between epochs is then hardly shorter than this.
	m = s.withLikeEpochs(m)
	if !m.CoversEpoch {
		m.addBetweenEpochs(s.rows(Strong)[0].BetweenEpochsMS)
	}
	s.Plain = append(s.Plain, m)
	return m
}

// Gains returns the gain of each row, or nil if the plain program was not measured.
func (s *Study) Gains() (gains []Gain) {
	if len(s.Plain) == 0 {
		return nil
	}

	for _, part := range s.sections() {
		for _, r := range part.Rows {
			gains = append(gains, Gain{Scaling: r.Scaling, Peers: r.Peers, OfKernels: part.Rows[0].AgainstPlain, OfPeers: r.Speedup, Total: r.AgainstPlain})
		}
	}
	return gains
}

// comparePlain adds the plain program to a section, if both were measured.
func (s *Study) comparePlain(part *section) {
	if len(s.Plain) == 0 || part.Rows == nil {
		return
	}

	plain := summarize(s.Plain)
	plain.Speedup = plain.MedianRate / part.Rows[0].MedianRate
	part.Plain = &plain
	for i, r := range part.Rows {
		part.Rows[i].AgainstPlain = r.MedianRate / plain.MedianRate
	}

	kernels := part.Rows[0].AgainstPlain
	part.Gain = fmt.Sprintf("With ringrun's kernels, one peer is %.2f times as fast as the plain program.", kernels)
	if best := fastest(part.Rows); best.Peers > 1 {
		part.Gain = fmt.Sprintf("%d peers are %.2f times as fast as the plain program: %.2f from the kernels, times %.2f from the peers.",
			best.Peers, best.AgainstPlain, kernels, best.Speedup)
	}
}

// plainNotes returns the conditions under which the comparison with the plain program holds.
func (s *Study) plainNotes() (notes []string) {
	if s.PlainFailure != nil {
		notes = append(notes, fmt.Sprintf("A run of the plain program has failed (%s).", firstLine(s.PlainFailure)))
	}
	if len(s.Plain) == 0 {
		return notes
	}

	if s.All[0].CoversEpoch && !s.Plain[0].CoversEpoch {
		notes = append(notes, "An epoch of the plain program was too long to measure, so its work between epochs counts as much as that of one peer.")
	}
	return append(notes, "The plain program is the same loop alone, with Gorgonia's own machine and kernels, on the CPUs that one peer has.")
}
