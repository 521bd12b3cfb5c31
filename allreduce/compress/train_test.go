package compress

import (
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"gonum.org/v1/gonum/blas"

	"github.com/ringrun/ringrun/allreduce/internal/simd"
	fast "github.com/ringrun/ringrun/gorgonia_bridge/blas"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// Eight peers teach a small net what another one answers, in steps of 128 samples.
const (
	trainPeers = 8
	trainRows  = 16
	testRows   = 8000
)

var (
	trainSteps = 300
	widths     = []int{32, 64, 64, 10}
)

func TestMain(m *testing.M) {
	if ringtest.InTier(ringtest.Full) {
		trainSteps, widths = 600, []int{32, 256, 256, 10}
	}
	m.Run()
}

// An exam is inputs, and the answers to them.
type exam struct {
	inputs  []float32
	answers []int
}

// newExam asks a random net of another form.
func newExam(rows int) exam {
	r := rand.New(rand.NewPCG(1, 1))
	const hidden, steep = 48, 1.8
	in, out := widths[0], widths[len(widths)-1]
	draw := func(n int, by float64) []float32 {
		x := make([]float32, n)
		for i := range x {
			x[i] = float32(r.NormFloat64() * by)
		}
		return x
	}
	first, second := draw(in*hidden, steep/math.Sqrt(float64(in))), draw(hidden*out, 1/math.Sqrt(hidden))
	e := exam{inputs: draw(rows*in, 1), answers: make([]int, rows)}
	h, y := make([]float32, rows*hidden), make([]float32, rows*out)
	multiply(blas.NoTrans, blas.NoTrans, rows, hidden, in, e.inputs, first, h)
	for i, v := range h {
		h[i] = float32(math.Tanh(float64(v)))
	}
	multiply(blas.NoTrans, blas.NoTrans, rows, out, hidden, h, second, y)
	for i := range e.answers {
		for j := range out {
			if y[i*out+j] > y[i*out+e.answers[i]] {
				e.answers[i] = j
			}
		}
	}
	return e
}

// multiply makes c the product of op(a), m by k, and op(b), k by n.
func multiply(ta, tb blas.Transpose, m, n, k int, a, b, c []float32) {
	la, lb := k, n
	if ta == blas.Trans {
		la = m
	}
	if tb == blas.Trans {
		lb = k
	}
	fast.Implementation{}.Sgemm(ta, tb, m, n, k, 1, a, la, b, lb, 0, c, n)
}

// A net is its parameters: the weights of a layer, then its biases, and so on.
type net []Tensor

// newNet returns a net whose gradients go to From and whose steps are in To.
func newNet() (n net, weights [][]float32) {
	r := rand.New(rand.NewPCG(2, 2))
	for i, out := range widths[1:] {
		in := widths[i]
		t := tensors(1, []int{in, out}, []int{out})[0]
		w := make([]float32, in*out)
		for j := range w {
			w[j] = float32(r.NormFloat64() * math.Sqrt(2/float64(in)))
		}
		n, weights = append(n, t...), append(weights, w, make([]float32, out))
	}
	return n, weights
}

var zeros [256]float32

// learn puts the gradient of the mean loss into From, and returns that loss.
func (n net) learn(weights [][]float32, x []float32, answers []int, gradients bool) float64 {
	rows, layers := len(answers), len(widths)-1
	acts := [][]float32{x}
	for l := range layers {
		in, out := widths[l], widths[l+1]
		y := make([]float32, rows*out)
		multiply(blas.NoTrans, blas.NoTrans, rows, out, in, acts[l], weights[2*l], y)
		for row := range slices.Chunk(y, out) {
			simd.Float32.Add(row, weights[2*l+1])
			if l < layers-1 {
				simd.Float32.Max(row, zeros[:])
			}
		}
		acts = append(acts, y)
	}
	loss, d, out := 0.0, acts[layers], widths[layers]
	for i, answer := range answers {
		row := d[i*out : (i+1)*out]
		sum := 0.0
		for _, v := range row {
			sum += math.Exp(float64(v))
		}
		loss += math.Log(sum) - float64(row[answer])
		for j, v := range row {
			row[j] = float32(math.Exp(float64(v)) / sum / float64(rows))
		}
		row[answer] -= 1 / float32(rows)
	}
	for l := layers - 1; gradients && l >= 0; l-- {
		in, out := widths[l], widths[l+1]
		multiply(blas.Trans, blas.NoTrans, in, out, rows, acts[l], d, n[2*l].From)
		clear(n[2*l+1].From)
		for row := range slices.Chunk(d, out) {
			simd.Float32.Add(n[2*l+1].From, row)
		}
		if l == 0 {
			break
		}
		back := make([]float32, rows*in)
		multiply(blas.NoTrans, blas.Trans, rows, in, out, d, weights[2*l], back)
		for i, v := range acts[l] {
			back[i] *= float32(min(1, math.Float32bits(v))) // 0 where the unit was off; a branch would be guessed wrongly
		}
		d = back
	}
	return loss / float64(rows)
}

// train returns the loss on samples that were not learned from. All steps are whole, or peers
// forget after each what they left out, or neither.
func train(t *testing.T, e exam, methods []Method, whole, forget bool) float64 {
	t.Helper()
	g := newGroup(t, methods)
	defer g.close()
	inertia := float32(0.9)
	if strings.Contains(methods[0].Name(), "momentum") {
		inertia = 0 // the method has it
	}
	_, weights := newNet()
	_, speeds := newNet()
	var nets [][]Tensor
	for i := range weights {
		clear(speeds[i])
	}
	for range trainPeers {
		n, _ := newNet()
		nets = append(nets, n)
	}
	for step := range trainSteps {
		g.each(func(rank int) error {
			from := testRows + (step*trainPeers+rank)*trainRows
			net(nets[rank]).learn(weights, e.inputs[from*widths[0]:(from+trainRows)*widths[0]], e.answers[from:from+trainRows], true)
			m := g.methods[rank]
			err := m.Sum(t.Context(), g.comms[rank], Step{Number: uint64(step), By: 1. / trainPeers, Whole: whole}, nets[rank])
			m.Keep()
			if forget {
				m.Forget()
			}
			return err
		})
		rate := float32(0.05 * (1 + math.Cos(math.Pi*float64(step)/float64(trainSteps))) * min(1, float64(step+1)/(0.05*float64(trainSteps))))
		for i, p := range nets[0] { // all have the same
			for j, v := range p.To {
				speeds[i][j] = inertia*speeds[i][j] + v
				weights[i][j] -= rate * speeds[i][j]
			}
		}
	}
	return net(nets[0]).learn(weights, e.inputs[:testRows*widths[0]], e.answers[:testRows], false)
}

var whole struct { // once it is known
	exam
	loss float64
}

// undisturbed is what is asked, and the loss of a net that was trained with all of each gradient.
func undisturbed(t *testing.T) (exam, float64) {
	t.Helper()
	if whole.loss == 0 {
		whole.exam = newExam(testRows + trainPeers*trainRows*trainSteps)
		whole.loss = train(t, whole.exam, methodsOf(t, trainPeers, "topk"), true, false)
	}
	return whole.exam, whole.loss
}

// TestTraining holds the loss of training with each method to that without, and shows that it needs
// what was left out.
func TestTraining(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	if testing.Short() {
		t.Skip("for some seconds")
	}
	e, dense := undisturbed(t)
	t.Logf("%-36s %.4f", "all", dense)
	if dense > 0.95 {
		t.Errorf("a loss of %.3f without any method", dense)
	}
	for _, tt := range []struct {
		name    string
		most    float64 // by how much the loss may be higher
		without float64 // and by how much more it must be if peers forget; 0: is not tried
		always  bool
	}{
		{"topk:0.001,warmup=60,momentum=0.9", 0.07, 0.1, true},
		{"topk:0.001,warmup=60", 0.12, 0, false},
		{"powersgd:2", 0.04, 0.05, false},
		{"powersgd:4", 0.02, 0, true},
		{"onebit", 0.05, 0.05, false},
		{"int4", 0.03, 0, true},
	} {
		if !tt.always && !ringtest.InTier(ringtest.Full) {
			continue
		}
		methods := methodsOf(t, trainPeers, tt.name)
		more := train(t, e, methods, false, false)/dense - 1
		t.Logf("%-36s %+.1f %%", tt.name, 100*more)
		if more > tt.most {
			t.Errorf("%s: the loss is %.1f %% higher, want at most %.1f", tt.name, 100*more, 100*tt.most)
		}
		if left, given, most := methods[0].(withResidual).residualNorms(); math.Sqrt(left/given) > most/2 {
			t.Errorf("%s: what is left out is %.1f gradients, where the guard allows %.1f", tt.name, math.Sqrt(left/given), most)
		}
		if tt.without == 0 {
			continue
		}
		without := train(t, e, methodsOf(t, trainPeers, tt.name), false, true)/dense - 1
		t.Logf("%-36s %+.1f %%", "  and what is left out is lost", 100*without)
		if without < more+tt.without {
			t.Errorf("%s: the loss is only %.1f %% higher if what was left out is lost", tt.name, 100*without)
		}
	}
}
