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
	// Failure is the error that has ended its runs, if any.
	Failure error

	// scaling is the kind of that row.
	scaling string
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
		s.Remedies[i].scaling = last.Scaling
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
	s.Remedies[i].rates = append(s.Remedies[i].rates, s.withLikeEpochs(m).Rate())
}

// leastGain is the speedup below which a remedy is not worth its price.
const leastGain = 1.1

// An outcome is a remedy that was measured.
type outcome struct {
	Remedy
	gain    float64 // against the same peers without it
	speedup float64 // against one peer
	// helps is set if it clearly beats every row, also those with fewer peers.
	helps bool
}

// outcomes returns the measured remedies for the last of some rows, the best first.
func (s *Study) outcomes(rows []Row) (all []outcome) {
	last := rows[len(rows)-1]
	for _, r := range s.Remedies {
		if len(r.rates) == 0 || r.scaling != last.Scaling {
			continue
		}

		// The rates of rows may have been converted since they were measured.
		measured := s.rows(r.scaling)
		gain := median(r.rates) / measured[len(measured)-1].MedianRate
		speedup := gain * last.Speedup
		all = append(all, outcome{r, gain, speedup, speedup >= leastGain*fastest(rows).Speedup})
	}

	slices.SortStableFunc(all, func(a, b outcome) int { return cmp.Compare(b.gain, a.gain) })
	return all
}

// WriteRemedies writes the remedies that were measured, the best first.
func (s *Study) WriteRemedies(w io.Writer) {
	part := s.sections()[0]
	outcomes := s.outcomes(part.Rows)
	if len(outcomes) == 0 {
		return
	}

	fmt.Fprintf(w, "Options against slow links, as measured with %s:\n", part.Rows[len(part.Rows)-1].describe())
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, o := range outcomes {
		fmt.Fprintf(table, "  %s\t%.2f times as fast", o, o.gain)
		if !part.IsUnknown {
			fmt.Fprintf(table, ", speedup %.2f", o.speedup)
		}
		if o.helps {
			fmt.Fprintf(table, "; %s\n", o.price)
		} else {
			fmt.Fprintf(table, "; no clear gain over %s without it\n", fastest(part.Rows).describe())
		}
	}
	table.Flush()
	fmt.Fprintln(w)
}

// remedyNotes returns a note for each remedy that could not be measured.
func (s *Study) remedyNotes() (notes []string) {
	for _, r := range s.Remedies {
		switch {
		case IsRefusal(r.Failure, r.Option[0]):
			notes = append(notes, fmt.Sprintf("The option %s was not measured, because this program's way of training refuses it.", r))
		case r.Failure != nil:
			notes = append(notes, fmt.Sprintf("A run with %s has failed (%s).", r, firstLine(r.Failure)))
		}
	}
	return notes
}

// firstLine returns an error of Measure without the output of the launcher, which may hold secrets.
func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return line
}
