package loops

import (
	"fmt"
	"slices"

	G "gorgonia.org/gorgonia"
)

// addTotals prints the loss and the accuracy of each epoch.
func (p *program) addTotals() {
	switch p.Habits["totals"] {
	case "none":
		return
	case "by Metric":
		p.addMetric()
		return
	}

	var loss float64
	var right int
	declare := func() {
		p.Ring.Total("loss", &loss)
		p.Ring.Total("right", &right)
	}
	if p.has("totals", "declared once") {
		declare()
	}
	p.add(BeforeEpoch, func() {
		loss, right = 0, 0
		if p.has("totals", "before Step", "after Step") {
			declare()
		}
	})

	place := BeforeStep
	if p.has("totals", "after Step") {
		place = AfterStep
	}
	p.add(place, func() {
		loss += floatsOf(p.loss)[0]
		right += p.countRight()
	})

	// Without Total, only a process that has run the whole epoch has its sums.
	p.add(AfterEpoch, func() {
		name := fmt.Sprint("the loss and the right rows of epoch ", p.epoch)
		if !p.has("totals", "without Total") {
			p.print(name, loss, float64(right))
		} else if p.hasSeenEpoch && (p.epoch > 0 || !p.Habits.drawsWeightsForTheBody()) {
			p.printIfAble(name, loss, float64(right))
		}
	})
}

// countRight counts the rows whose prediction has its largest number where the label has.
func (p *program) countRight() (right int) {
	predictions, labels := floatsOf(p.net.predictions()), floatsOf(p.net.y.Value())
	for at := 0; at < len(labels); at += outputs {
		if (predictions[at] > predictions[at+1]) == (labels[at] > labels[at+1]) {
			right++
		}
	}
	return right
}

func (p *program) addMetric() {
	p.add(AfterStep, func() { p.print(fmt.Sprint("the metric of step ", p.count()), p.Ring.Metric("loss")) })
	p.add(AfterEpoch, func() { p.print(fmt.Sprint("the metric of epoch ", p.epoch), p.Ring.Metric("loss")) })
}

// addHistory records the losses in a kept variable that grows.
func (p *program) addHistory() {
	var note func(loss float64)
	var summary func() []float64

	switch p.Habits["history"] {
	case "none":
		return

	case "a growing slice":
		var losses []float64
		p.Ring.Keep("history", &losses)
		note = func(loss float64) { losses = append(losses, loss) }
		summary = func() []float64 { return losses }

	case "a struct":
		var smoothed struct {
			Steps int
			Loss  float64
		}
		p.Ring.Keep("history", &smoothed)
		note = func(loss float64) {
			smoothed.Steps++
			smoothed.Loss = 0.9*smoothed.Loss + 0.1*loss
		}
		summary = func() []float64 { return []float64{float64(smoothed.Steps), smoothed.Loss} }

	case "a map":
		byBatch := map[int]float64{}
		p.Ring.Keep("history", byBatch)
		note = func(loss float64) { byBatch[p.b] += loss }
		summary = func() []float64 { return []float64{byBatch[0], byBatch[1], byBatch[2], byBatch[3], byBatch[4]} }

	case "a string":
		log := ""
		p.Ring.Keep("history", &log)
		note = func(float64) { log += fmt.Sprintln(p.count()) }
		summary = func() []float64 { return []float64{float64(len(log))} }
	}

	p.add(AfterStep, func() { note(floatsOf(p.loss)[0]) })
	p.add(AtEnd, func() { p.print("the history", summary()...) })
}

// addHeldValues holds the values of a node without copying them, and prints how many have changed in the end.
func (p *program) addHeldValues() {
	var values []G.Value
	var copies [][]float64
	hold := func(name string, v G.Value) {
		values = append(values, v)
		copies = append(copies, floatsOf(v))
		p.print(name, floatsOf(v)...)
	}

	if p.has("mistake", "a hidden node is read") {
		p.add(BeforeStep, func() { floatsOf(p.net.hidden.Value()) })
	}

	switch p.Habits["held"] {
	case "nothing":
		return

	case "predictions":
		p.add(BeforeStep, func() { hold(fmt.Sprint("the predictions of step ", p.count()), p.net.predictions()) })

	case "hidden values, by Read":
		p.add(BeforeStep, func() { hold(fmt.Sprint("the hidden values of step ", p.count()), cloneOf(p.net.hiddenValue)) })

	case "features":
		n := p.newEvaluation(evaluationRows, p.copiedWeights)
		p.add(AtEnd, func() {
			blendAll(n.weights, p.net.weights, 1)
			p.copyNorms(n)
			for b := range evaluationBatches {
				p.lossOf(n, b)
				hold(fmt.Sprint("the features of batch ", b), n.hidden.Value())
			}
		})
	}

	p.add(AtEnd, func() {
		changed := 0.0
		for i, v := range values {
			if !slices.Equal(floatsOf(v), copies[i]) {
				changed++
			}
		}
		p.print("held values that have changed", changed)
	})
}

// addSaving writes the model.
func (p *program) addSaving() {
	switch p.Habits["saving"] {
	case "at the end":
		p.add(AtEnd, func() { p.save("the final file") })
	case "in the body":
		p.add(AfterStep, func() {
			if p.count()%3 == 1 {
				p.save(fmt.Sprint("the file of step ", p.count()))
			}
		})
	}
}

func (p *program) save(name string) {
	p.Ring.Save(func() error {
		p.visit(InSave)
		p.record(name, Line{Numbers: p.model(), IsFile: true})
		return nil
	})
}
