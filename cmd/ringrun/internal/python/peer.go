package python

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
)

// A peer serves the requests of a script. Each method that handles one is entered with a request that waits for its
// answer, and returns with the next request.
type peer struct {
	group    *group
	guide    elastic.Guide
	script   *script
	model    *model
	state    *scriptState
	adapter  *adapter.Adapter
	digest   digest
	versions otherVersions
	options  options
	samples  elastic.Samples
	hasSet   bool // the script holds a named set

	loss     *adapter.Mean
	amount   *adapter.Mean   // see ownAmount; nil without a named set
	used     []*adapter.Mean // by parameter: the share of the samples that have given it a gradient
	claim    claim           // of the current pass
	updating bool            // the script has the means, and the step is not committed
	mixed    bool            // see answer.Mixed
	isUnlike bool            // see request.Unlike
	lockstep bool            // see request.Lockstep
	planned  int             // see request.Planned
	team     adapter.Team    // the last one that the script was told of
	sets     setNews         // likewise

	admitted atomic.Bool // this peer is in the group
	notice   atomic.Pointer[notice]
}

var errState = errors.New("the training state does not belong to this script")

const inexact = "All peers had the same gradients, so the scripts apply them differently. Possible causes are different versions of torch, a fused optimizer on " +
	"different kinds of CPU, or values that differ between peers, such as a local accuracy, the clock or random numbers. " +
	"Take metrics from replica.sum, which gives all peers the same total"

// newPeer connects the model in the script's first request to the group.
func newPeer(g *elastic.Group, cfg elastic.Config, s *script, mem []byte) (*peer, error) {
	l := s.request.Model
	m, c, err := newModel(s, mem, l)
	if err != nil {
		return nil, err
	}
	p := &peer{group: &group{Group: g, model: m}, guide: elastic.GuideOf(g), script: s, model: m}
	p.hasSet = s.request.Samples.Set != ""
	p.options = options{Local: g.Local() > 1, Scale: cfg.Batch == "scale"}
	p.options.Flushes = cfg.Checkpoint.Dir != "" || g.Method() != nil
	p.options.Lossy = cfg.Codec != "" && cfg.Codec != "raw"

	p.loss = adapter.NewMean("loss", func() (float64, error) {
		loss := s.request.Loss
		s.request.Loss = 0
		return float64(loss), nil
	})
	for i, t := range l.Trained {
		p.used = append(p.used, adapter.NewMean(t.Name, func() (float64, error) {
			if _, unused := slices.BinarySearch(s.request.Unused, i); unused {
				return 0, nil
			}
			return p.claim.Weight, nil
		}))
	}

	c.Who, c.Bad, c.Of, c.Means = "ringrun", errState, g, append([]*adapter.Mean{p.loss}, p.used...)
	c.RiderIsConstant = true // the script refuses a private pass that changes a buffer
	if p.hasSet {
		p.amount = adapter.NewMean("amount", p.ownAmount)
		c.Means = append(c.Means, p.amount)
	}
	if s.request.Lockstep {
		p.lockstep = true
		p.guide.ChooseRounds()
		c.Means = nil // the loss travels with the scripts' roll call
	}
	p.adapter = adapter.New(p.group, m, c)
	if m.adapter = p.adapter; m.buffers != nil {
		p.adapter.Ride(m.buffers)
	}
	if l.Host != nil {
		m.objection = l.Host.Objection
		p.adapter.Host().Share(leastShared, l.Host.Room)
	}

	p.state = &scriptState{model: m, catalog: elastic.Catalog{Entries: l.Catalog}}
	g.SetState(p.state)
	g.SetCheck(elastic.Check{State: p.adapter.Sums, Inexact: inexact}) // a hash of the means would cost each step a pass over them
	p.digest = digest{p.adapter.Digest(), l.Rounding, l.Versions, l.Constants}
	p.versions.own = l.Versions
	p.digest.Averages, p.digest.Order = nil, nil // both follow from the parameters
	g.SetDigest(adapter.Encode(p.digest), p.compare)
	return p, nil
}

// A digest is what peers compare before they train.
type digest struct {
	adapter.Digest
	Rounding  uint32
	Versions  string    `json:",omitempty"`
	Constants constants `json:",omitempty"`
}

// compare checks that the peers have the same model, and notes whether they round alike.
func (p *peer) compare(ids []string, all [][]byte) error {
	p.mixed = false
	return adapter.CompareAll("ringrun", ids, all, func(d, e digest, a, b string) error {
		p.mixed = p.mixed || d.Rounding != e.Rounding
		p.versions.note(b, e.Versions)
		return cmp.Or(d.Compare(e.Digest, a, b), d.Constants.compare(e.Constants, a, b))
	})
}

// serve answers the script until it leaves, or this peer is drained.
func (p *peer) serve(ctx context.Context) error {
	r := &p.script.request
	err := p.join(ctx)
	for err == nil && (!p.group.Drained() || r.Op == "fail") {
		switch r.Op {
		case "peek":
			err = p.peek(ctx)
		case "enter":
			err = p.enter(ctx)
		case "next", "abandon":
			err = p.next(ctx)
		case "step":
			err = p.step(ctx)
		case "round":
			err = p.endRound(ctx)
		case "drop":
			err = p.dropRound(ctx)
		case "sum":
			err = p.sum(ctx)
		case "fail":
			return p.guide.Failure(errors.New(r.Error), r.Intact && !p.isUnlike, r.Final)
		case "leave":
			return nil
		default:
			return fmt.Errorf("the script sent the unexpected request %q between two steps: was it interrupted?", r.Op)
		}
	}
	return err
}

// reply answers the script, and reads its next request. It serves those that may come at any time in a step.
func (p *peer) reply(ctx context.Context, a answer, payload ...[]byte) error {
	r := &p.script.request
	for {
		a.Unstage = p.model.release()
		p.addSetNews(&a)
		if err := p.script.write(a, payload...); err != nil {
			return err
		}
		if err := p.receive(); err != nil {
			return err
		}

		var err error
		a, payload = answer{}, nil
		switch r.Op {
		case "draw":
			payload = [][]byte{asInt64s(p.guide.Draw())}
		case "noise":
			err = p.adapter.GuidedRound().AddNoise()
		case "look":
			a.Notice, err = p.lookAtRun(ctx, false)
		case "remap": // reading the line has done that
		case "judge":
			a.Verdict = new(verdict)
			a.Verdict.Rank, a.Verdict.Prevailing, a.Verdict.Outcome = p.guide.Judge(r.Kinds)
		case "gather":
			a, payload, err = p.gather(ctx)
		case "poll":
			a.Cuts = p.guide.ShouldEndRound()
		case "rebase":
			err = p.rebase()
		case "moments":
			a, err = outcome(p.adapter.GuidedRound().ShareOptimizer(ctx, p.group.comm))
		case "add":
			a, err = p.add(ctx)
		case "total":
			a, payload, err = p.total(ctx)
		default:
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// receive reads requests up to the next one that needs an answer.
func (p *peer) receive() error {
	r := &p.script.request
	for {
		if err := p.script.read(r); err != nil {
			return err
		}

		p.publish(r)
		p.noteSaves(r)
		if r.Disturbance != "" {
			p.adapter.Host().Disturb(r.Disturbance)
		}
		p.planned = max(p.planned, r.Planned)
		if r.Course != nil {
			p.guide.Describe(*r.Course)
		}
		p.isUnlike = p.isUnlike || r.Unlike
		if r.Complaint != "" {
			p.guide.Insist(r.Complaint)
		}
		if r.Claim != nil {
			p.claimStep(*r.Claim)
		}
		if r.StreamLength > 0 {
			p.guide.EndStream(r.StreamLength)
		}
		for _, i := range r.Ready {
			p.adapter.Ready(i)
		}
		if r.Op != "ready" {
			return nil
		}
	}
}

// place returns an answer with the rank and the number of peers.
func (p *peer) place() answer {
	return answer{Rank: max(p.group.Rank(), 0), Size: max(p.group.Size(), 1)}
}

func (s spec) elastic() elastic.Samples {
	return elastic.Samples{Count: s.Count, Batch: s.Batch, Epochs: 1, Set: s.Set, Private: s.Private}
}
