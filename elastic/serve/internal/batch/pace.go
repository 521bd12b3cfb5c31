package batch

import "time"

// A pace learns how long forward passes take, and derives the batch size and the tolerable delay from the latency target.
//
// It models a pass as a cost for the first row plus a smaller cost for each further row. At most half of the target may go
// to waiting and a fifth to the request's own pass. The rest is a margin for HTTP and for errors of the estimate.
type pace struct {
	target  time.Duration
	maxRows int

	// limit is the current maximum of rows in a pass.
	limit int

	// firstRow is the moving average of a pass with one row.
	firstRow time.Duration

	// furtherTime and furtherRows are moving averages of the nanoseconds and rows that passes had beyond their first
	// row. Their ratio gives little weight to small batches, whose difference from firstRow is mostly noise.
	furtherTime, furtherRows float64
}

// smoothing is the inverse weight of the newest pass in the moving averages.
const smoothing = 4

func newPace(target time.Duration, maxRows int, firstRow time.Duration) pace {
	p := pace{target: target, maxRows: maxRows, limit: 1, firstRow: firstRow}
	p.observe(1, firstRow)
	return p
}

// estimate returns the time to compute the rows, in as many passes as the limit requires.
func (p *pace) estimate(rows int) time.Duration {
	passes := (rows + p.limit - 1) / p.limit
	total := time.Duration(passes) * p.firstRow
	if p.furtherRows > 0 {
		total += time.Duration(float64(rows-passes) * p.furtherTime / p.furtherRows)
	}
	return total
}

// slack returns how long a request of one row can be delayed within the target. It is negative if the model is too slow.
func (p *pace) slack() time.Duration { return p.target - p.firstRow }

// observe records a pass.
func (p *pace) observe(rows int, took time.Duration) {
	took = max(took, 1) // a coarse clock may report zero
	p.updateCosts(rows, took)
	p.updateLimit(rows, took)
}

func (p *pace) updateCosts(rows int, took time.Duration) {
	// One stall, as when the process was suspended, must not dominate the averages.
	took = min(took, max(p.target/2, 2*p.estimate(rows)))

	if rows == 1 {
		p.firstRow += (took - p.firstRow) / smoothing

		// Too high a cost could keep batches from forming, and would then never be measured again. So it fades.
		p.furtherTime *= 0.97
		return
	}

	p.furtherTime += (float64(took-p.firstRow) - p.furtherTime) / smoothing
	p.furtherRows += (float64(rows-1) - p.furtherRows) / smoothing

	// If batches are faster on average than a single row was, then firstRow is out of date.
	if p.furtherTime < 0 {
		p.firstRow += time.Duration(p.furtherTime)
		p.furtherTime = 0
	}
}

// updateLimit raises the limit after a pass within its time budget, and lowers it after a longer one, as Clipper does
// (Crankshaw et al., 2017). The steps are proportional to the difference, so a few passes find the limit.
func (p *pace) updateLimit(rows int, took time.Duration) {
	// If the first row alone uses up most of the budget, further rows that cost little should still share its pass.
	budget := max(p.target/5, p.firstRow+min(p.firstRow, p.target/5))
	fitting := int(min(float64(rows)*float64(budget)/float64(took), float64(p.maxRows)))

	if took <= budget {
		p.limit = min(max(p.limit, fitting, rows+1), p.maxRows)
	} else if rows > 1 {
		p.limit = max(fitting, p.limit*3/4, 1)
	}
}
