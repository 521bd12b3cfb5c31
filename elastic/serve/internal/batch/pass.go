package batch

import (
	"slices"
	"time"
)

// A Model is a forward function, which must not panic, with the number of elements in a row of each of its tensors.
// All models of one Queue have the same number of tensors.
type Model struct {
	InputWidths, OutputWidths []int
	Forward                   func(rows int, inputs, outputs [][]float32) error
}

// A part is the range of a job's rows that is in one batch.
type part struct {
	job    *job
	lo, hi int
	err    error
}

// compute fills in the outputs or the error of each part. If the pass fails, it computes each half of the batch
// separately, so that only the requests that cause the error receive it.
func (q *Queue) compute(parts []part) {
	err := q.pass(parts)
	if err == nil || len(parts) == 1 {
		parts[0].err = err
		return
	}

	half := len(parts) / 2
	q.compute(parts[:half])
	q.compute(parts[half:])
}

// pass calls the forward function once, on a copy of the parts' inputs.
func (q *Queue) pass(parts []part) error {
	began := time.Now()
	m := parts[0].job.model

	rows := 0
	q.inputs = zeroed(q.inputs, m.InputWidths, 0)
	for _, p := range parts {
		for i, width := range m.InputWidths {
			q.inputs[i] = append(q.inputs[i], p.job.inputs[i][p.lo*width:p.hi*width]...)
		}
		rows += p.hi - p.lo
	}

	q.outputs = zeroed(q.outputs, m.OutputWidths, rows)
	if err := m.Forward(rows, q.inputs, q.outputs); err != nil {
		return err
	}

	for i, width := range m.OutputWidths {
		offset := 0
		for _, p := range parts {
			offset += copy(p.job.outputs[i][p.lo*width:p.hi*width], q.outputs[i][offset:])
		}
	}

	q.record(rows, time.Since(began))
	return nil
}

func (q *Queue) record(rows int, took time.Duration) {
	q.observe(rows, took)

	q.mu.Lock()
	defer q.mu.Unlock()
	q.pace.observe(rows, took)
}

// zeroed returns one tensor of zeros for each width. It reuses the memory of tensors, which may be nil.
func zeroed(tensors [][]float32, widths []int, rows int) [][]float32 {
	if tensors == nil {
		tensors = make([][]float32, len(widths))
	}
	for i, width := range widths {
		tensors[i] = slices.Grow(tensors[i][:0], rows*width)[:rows*width]
		clear(tensors[i])
	}
	return tensors
}
