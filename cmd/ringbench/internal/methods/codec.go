package methods

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/gorgonia_bridge/solver"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// compressed is synchronous SGD on a ring with a codec or a compression method. These are the runtime's own, on real
// communicators in memory. The share of the bytes that they send of the small model counts for the large one, and
// encoding takes no time.
type compressed struct {
	codec  string
	forget bool // drop the residuals
}

func (m compressed) train(r *run) {
	model, sum, setup := r.shared(r.sgd(1)), r.newSummer(m.codec), r.model
	if strings.Contains(m.codec, "momentum") { // top-k then has the velocity
		model.solver = solver.NewSGD(r.schedule(r.rate))
	}
	sum.forget, setup.Late = m.forget, sum.methods[0] != nil // a method needs all gradients at once
	r.together(r.workers, func(ws []*worker) {
		for _, w := range ws {
			r.gradient(&replica{weights: model.weights, gradient: w.gradient}, 1)
		}
		r.Step(setup, r.balanced(ws, 1), sum.mean(model.gradient, ws), r.AllReduce(ranks(ws)))
		model.update()
	})
}

// A summer averages the gradients of workers through a codec.
type summer struct {
	*run
	codec   allreduce.Codec
	methods []compress.Method // by worker; nil for a plain codec
	forget  bool
	comms   []*allreduce.Comm // of the live workers
	steps   uint64
}

func (r *run) newSummer(codec string) *summer {
	s := &summer{run: r, methods: make([]compress.Method, len(r.workers))}
	for i := range s.methods {
		s.codec, s.methods[i], r.err = compress.Choose(cmp.Or(codec, "raw"))
	}
	r.cleanup = s.close
	return s
}

// each calls f for the ranks of all communicators at once.
func (s *summer) each(f func(rank int) error) {
	errs := make([]error, len(s.comms))
	var all sync.WaitGroup
	for i := range errs {
		all.Go(func() { errs[i] = f(i) })
	}
	all.Wait()
	s.err = cmp.Or(s.err, errors.Join(errs...))
}

func (s *summer) open(peers int) {
	s.close()
	net, ids := ringtest.NewNet(ringtest.Options{}), make([]string, peers)
	for i := range ids {
		ids[i] = fmt.Sprint(i)
	}
	s.comms = make([]*allreduce.Comm, peers)
	s.each(func(i int) error {
		r, err := ring.Open(s.ctx, ring.Config{
			Self: ids[i], Peers: ids, Epoch: 1, Transport: net.Transport(ids[i]), Mesh: allreduce.Meshes(s.codec, peers), Silence: 1000 * time.Hour,
		})
		if err == nil {
			s.comms[i] = allreduce.New(r, allreduce.Config{Codec: s.codec})
		}
		return err
	})
}

func (s *summer) close() {
	s.each(func(i int) error {
		if s.comms[i] != nil {
			s.comms[i].Close()
		}
		return nil
	})
}

// mean stores the mean of the workers' gradients, and returns the share of a raw all-reduce's bytes that were sent.
func (s *summer) mean(to []float32, ws []*worker) float64 {
	if len(s.comms) != len(ws) {
		if s.open(len(ws)); s.err != nil {
			return 1
		}
	}
	before := s.sent()
	step := compress.Step{Number: s.steps, By: 1 / float64(len(ws))}
	s.each(func(i int) error {
		c, m, gradient := s.comms[i], s.methods[ws[i].rank], ws[i].gradient
		if m == nil {
			return c.AllReduce(s.ctx, allreduce.Of(gradient), allreduce.Mean)
		}
		var tensors []compress.Tensor
		for j, x := range s.task.tensors(gradient) {
			tensors = append(tensors, compress.Tensor{Name: fmt.Sprint(j), Shape: s.task.shapes[j], To: x, From: x})
		}
		err := m.Sum(s.ctx, c, step, tensors)
		if m.Keep(); s.forget {
			m.Forget()
		}
		return err
	})
	s.steps++
	copy(to, ws[0].gradient)
	return (s.sent() - before) / float64(max(ring.Steps(len(ws)), 1)*4*len(to))
}

func (s *summer) sent() (bytes float64) {
	for _, c := range s.comms {
		bytes += float64(c.Stats().SentBodies)
	}
	return bytes
}
