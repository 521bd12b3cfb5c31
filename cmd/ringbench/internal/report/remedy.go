package report

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
)

// A Remedy is an option of ringrun that may speed up the row with the most peers.
type Remedy struct {
	Option []string
	Peers  int

	// price says what the option changes besides the speed.
	price string
	// rates has the rate of each run with the option.
	rates []float64
}

func (r Remedy) String() string { return strings.Join(r.Option, " ") }

// ChooseRemedies sets Remedies to the options that are worth measuring. These are options against communication, which
// the command line does not have yet.
func (s *Study) ChooseRemedies() {
	rows := s.sections()[0].Rows
	last := rows[len(rows)-1]
	if !s.linksExplain(rows) {
		return
	}

	if s.Survey.Codec == "raw" {
		s.Remedies = append(s.Remedies, Remedy{Option: []string{"-codec", "int8"}, price: "gradients are rounded to 8 bits"})
	}
	if s.Survey.Local == 1 && !last.isRankScript() { // such a script cannot take local steps
		steps := strconv.Itoa(localSteps(last))
		s.Remedies = append(s.Remedies, Remedy{Option: []string{"-local", steps}, price: "the model may learn less from each step"})
	}
	for i := range s.Remedies {
		s.Remedies[i].Peers = last.Peers
	}
}

// localSteps returns the length of a round that computes four times as long as it communicates. The longer a round, the
// less the model learns from a step, so it has at most the 20 steps whose effect the manual has measured.
func localSteps(r Row) int {
	steps := math.Ceil(4 * r.CommunicatingMS / r.BusyMS())
	return int(min(max(steps, 2), 20))
}

// AddToRemedy adds a measurement with Remedies[i].
func (s *Study) AddToRemedy(i int, m Measurement) {
	s.Remedies[i].rates = append(s.Remedies[i].rates, s.inCommonBatches(m).Rate())
}

// leastGain is the speedup below which a remedy is not worth its price.
const leastGain = 1.1

// WriteRemedies writes the remedies that have helped, the best first. It writes nothing if none was measured.
func (s *Study) WriteRemedies(w io.Writer) {
	tried := slices.DeleteFunc(slices.Clone(s.Remedies), func(r Remedy) bool { return len(r.rates) == 0 })
	if len(tried) == 0 {
		return
	}

	rows := s.sections()[0].Rows
	one, last := rows[0], rows[len(rows)-1]
	helpful := slices.DeleteFunc(tried, func(r Remedy) bool { return median(r.rates) < leastGain*last.MedianRate })
	if len(helpful) == 0 {
		fmt.Fprintf(w, "Options against slow links were measured with %s, and none has helped.\n\n", last.describe())
		return
	}
	slices.SortStableFunc(helpful, func(a, b Remedy) int { return cmp.Compare(median(b.rates), median(a.rates)) })

	fmt.Fprintf(w, "These options of ringrun help, as measured with %s:\n", last.describe())
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, r := range helpful {
		rate := median(r.rates)
		fmt.Fprintf(table, "  %s\t%.2f times as fast, speedup %.2f; %s\n", r, rate/last.MedianRate, rate/one.MedianRate, r.price)
	}
	table.Flush()
	fmt.Fprintln(w)
}
