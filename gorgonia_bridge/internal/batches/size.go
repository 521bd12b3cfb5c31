package batches

import (
	"fmt"
	"slices"
)

// BatchSize implements the method of bridge.Ring.
func (r *Ring) BatchSize(n int) int {
	if n < 1 {
		r.Fail(refuse("BatchSize(%d): a batch needs at least one row", n))
	}
	if r.isAlone {
		r.state.PerStep = 1 // the batch stays whole, whatever PerStep has asked for
	}
	if r.isAlone || r.hasEnded {
		return n
	}

	if r.rows == 0 {
		r.Fail(r.divideStep(n))
	}
	if k := r.state.PerStep; r.err == nil && n%k != 0 {
		r.Fail(refuse("BatchSize(%d): a step of this run has %d batches, so the size must be a multiple of %[2]d; or join with a PerStep that divides all sizes", n, k))
	}
	if r.err != nil {
		return n
	}

	size := n / r.state.PerStep
	r.sizes = withElement(r.sizes, size)
	return size
}

// divideStep sets the number of batches in a step of these rows.
func (r *Ring) divideStep(rows int) error {
	if len(r.loops.all) > 0 {
		return refuse("BatchSize was first called after a loop over Batches: call it before the first training")
	}
	r.rows = rows
	if !needsGroup(r.config) {
		r.PerStep = nil
		r.state.PerStep = 1
		return nil
	}

	run, err := r.lookAtRun()
	if err != nil {
		return err
	}
	if r.PerStep != nil {
		r.PerStep = new(batchesFor(rows, *r.PerStep))
	}

	switch {
	case run.Rows != 0 && run.Rows != rows:
		return refuse("BatchSize has %d rows here, but %d %s", rows, run.Rows, elsewhere)
	case run.hasBegun():
		r.state.PerStep = run.PerStep
	case r.PerStep != nil:
		r.state.PerStep = *r.PerStep
	default:
		r.state.PerStep = batchesFor(rows, max(run.Peers, 1))
	}
	return nil
}

const (
	// maxPasses limits the batches that BatchSize plans for one peer in a step, since each pass has a fixed cost.
	maxPasses = 3
	// minRows is 2 because a slice of one row loses its first dimension in Gorgonia.
	minRows = 2
)

// batchesFor returns into how many equal batches the rows of a step are divided: the fewest with which the busiest peer
// has the least rows.
func batchesFor(rows, peers int) int {
	best, leastRows := 1, rows
	for batches := 2; batches <= min(maxPasses*peers, rows/minRows); batches++ {
		passes := (batches + peers - 1) / peers
		if busiest := passes * (rows / batches); rows%batches == 0 && busiest < leastRows {
			best, leastRows = batches, busiest
		}
	}
	return best
}

// wholeSteps returns how many of the batches of a call are trained on.
func (r *Ring) wholeSteps(batches int) int {
	if r.rows == 0 {
		return batches
	}
	return batches - batches%r.state.PerStep
}

// describeSteps tells the user what a step is, compared with one of the plain program.
func (c *call) describeSteps(peers int) string {
	r := c.ring
	k := r.state.PerStep
	if r.rows == 0 && r.takesLocalSteps() {
		return fmt.Sprintf("the peers divide the %d batches of each step, and each updates its own weights until the round ends", k)
	}
	if r.rows == 0 {
		text := fmt.Sprintf("each step averages %d batches, like a batch that is %[1]d times as large", k)
		if r.PerStep == nil {
			text += ". So an epoch has fewer updates, and may learn less: to train the plain program's model, divide the batch with Ring.BatchSize"
		}
		return text
	}

	size := r.rows / k
	text := fmt.Sprintf("each step averages %d batches of %d rows, like one batch of %d if the loss is a mean; the loop covers %d rows", k, size, r.rows, c.batches*size)
	if r.takesLocalSteps() {
		text = fmt.Sprintf("the peers divide the %d rows of each step, and each updates its own weights until the round ends; the loop covers %d rows", r.rows, c.batches*size)
	}
	if c.leftOver > 0 {
		text += fmt.Sprintf(", and leaves out %d that do not fill a step", c.leftOver*size)
	}
	if len(c.first.norms) > 0 && k > peers && !r.RandomInputs {
		text += ". For the statistics of batch norm, a peer with several batches computes some twice: a number of rows that the peers divide is faster"
	}
	return text
}

// checkSolverBatch warns of a solver that divides by the result of BatchSize. Most programs have one variable for both.
func (r *Ring) checkSolverBatch(s *ringSolver) {
	k := r.state.PerStep
	at := slices.Index(s.inner.Tuning.Names, "batch")
	if r.rows == 0 || k == 1 || at < 0 || s.agreed[at] != float64(r.rows/k) {
		return
	}
	r.warnOfProgram("a solver has WithBatchSize(%d), the result of BatchSize. That is right if the loss is a sum over the rows. "+
		"If it is a mean, the gradients are %d times those of the plain program: keep WithBatchSize(%d)", r.rows/k, k, r.rows)
}

// deal divides consecutive batches among peers whose speeds are proportional to the shares. Each batch goes to the peer
// that would finish it first, so equal peers take turns.
func deal(first, batches int, shares []int) [][]int {
	parts := make([][]int, len(shares))
	isSooner := func(a, b int) bool {
		timeA := (len(parts[a]) + 1) * shares[b]
		timeB := (len(parts[b]) + 1) * shares[a]
		return timeA < timeB || (timeA == timeB && len(parts[a]) < len(parts[b]))
	}

	for batch := first; batch < first+batches; batch++ {
		next := 0
		for rank := range shares {
			if isSooner(rank, next) {
				next = rank
			}
		}
		parts[next] = append(parts[next], batch)
	}
	return parts
}

// warnIfIdle is called on a peer without a batch in this step.
func (r *Ring) warnIfIdle(peers int) {
	k := r.state.PerStep
	if peers <= k {
		return // it is too slow for a batch, and ringrun status shows that
	}

	remedy := fmt.Sprintf("begin the run with bridge.MustJoin(bridge.PerStep(%d))", peers)
	if r.rows > 0 && batchesFor(r.rows, peers) < peers {
		remedy += fmt.Sprintf(", and give BatchSize a multiple of %d with at least %d rows", peers, minRows*peers)
	}
	r.warnOnce("this peer has no batches until another one leaves, since a step has only %d. To leave room for %d peers, %s", k, peers, remedy)
}
