package python

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net/http"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
)

// This file brings a script into the run, in two stages. join gives it a rank and the frozen weights. enter gives it the
// rest of the state. A newcomer stays outside of the group in between, and follows the notices of a peer until its
// loader has caught up.

// A notice tells a newcomer where the run is. The scripts write and read Place.
type notice struct {
	Size  int             `json:"size"`
	Place json.RawMessage `json:"place,omitempty"`
}

// A preview is the first line of the answer to a newcomer. If it has a Model, the bytes of the weights follow.
type preview struct {
	Notice notice
	Model  *digest `json:",omitempty"`

	Equal map[int]bool `json:",omitempty"` // the tensors that the newcomer has or does not want, and that are left out
}

// maxPreview bounds the length of that line.
const maxPreview = 256 << 20

// join answers the script's first request.
func (p *peer) join(ctx context.Context) error {
	p.options.Resumes = elastic.PreviewCheckpoint(p.group.Group, p.adapter.LoadParams)

	met, err := p.guide.Meet(ctx)
	if err != nil {
		return err
	}
	if met {
		p.admit()
		a := p.place()
		a.Run = &p.options
		return p.reply(ctx, a)
	}

	p.options.Newcomer = true
	n, err := p.lookAtRun(ctx, true)
	if err != nil {
		return err
	}
	peers := 1
	if n != nil {
		peers = max(n.Size, 1)
	}
	return p.reply(ctx, answer{Rank: peers, Size: peers + 1, Run: &p.options, Notice: n})
}

// peek answers with the latest notice, or without one if no peer answers.
func (p *peer) peek(ctx context.Context) error {
	select {
	case <-p.guide.Draining():
		p.guide.Withdraw()
		return nil
	default:
	}

	n, err := p.lookAtRun(ctx, false)
	if err != nil {
		return err
	}
	return p.reply(ctx, answer{Notice: n})
}

// lookAtRun returns the notice of a peer, and loads its weights if asked to. If no peer answers, the notice is nil, and
// enter will find out why.
func (p *peer) lookAtRun(ctx context.Context, weights bool) (found *notice, misfit error) {
	query := ""
	if weights {
		query = "weights&frozen=" + p.model.hashFrozen()
	}

	_ = elastic.PreviewPeer(ctx, p.group.Group, query, func(body io.Reader) error {
		in := bufio.NewReader(io.LimitReader(body, maxPreview+int64(len(p.model.mem))+int64(len(p.script.weights.Bytes))))
		line, err := in.ReadBytes('\n')
		if err != nil {
			return err
		}
		var theirs preview
		if err := json.Unmarshal(line, &theirs); err != nil {
			return err
		}

		found = &theirs.Notice
		if !weights || theirs.Model == nil {
			return nil
		}
		if err := p.compare([]string{"the run", "this peer"}, [][]byte{adapter.Encode(theirs.Model), adapter.Encode(p.digest)}); err != nil {
			misfit = p.guide.Failure(err, false, true)
			return nil
		}
		return p.model.readWeights(in, theirs.Equal)
	})
	return found, misfit
}

// admit notes that this peer is in the group, and can inform newcomers.
func (p *peer) admit() {
	p.admitted.Store(true)
	elastic.OfferPreview(p.group.Group, p.servePreview)
}

// publish updates the notice from a request.
func (p *peer) publish(r *request) {
	if r.Place != nil {
		p.notice.Store(&notice{Place: r.Place})
	}
}

// servePreview answers a newcomer. Training goes on meanwhile.
func (p *peer) servePreview(w http.ResponseWriter, r *http.Request) {
	var mine preview
	if n := p.notice.Load(); n != nil {
		mine.Notice = *n
	}
	mine.Notice.Size = p.group.Size()
	if r.URL.Query().Has("weights") {
		mine.Model = &p.digest
		mine.Equal = p.model.equalTensors(r.URL.Query().Get("frozen"))
		for i := range p.adapter.Params { // enter brings them. Within a round they would be this site's own
			mine.Equal[i] = true
		}
	}

	if json.NewEncoder(w).Encode(mine) == nil && mine.Model != nil {
		_ = p.model.writeWeights(w, mine.Equal) // the newcomer notices, and asks another peer
	}
}

// enter begins to train.
func (p *peer) enter(ctx context.Context) error {
	p.samples = p.script.request.Samples.elastic()
	p.state.training = true
	if digest := p.script.request.Digest; digest != "" {
		p.group.SetDataDigest([]byte(digest), nil)
	}

	if p.script.request.Prepares && !p.lockstep {
		p.prepareGradients()
	}
	if err := p.guide.Enter(ctx, p.samples); err != nil {
		return err
	}
	p.admit()
	if p.versions.difference != "" {
		p.group.Warn(p.versions.difference + ": different versions may round differently")
	}

	a := p.place()
	if !p.options.Local || p.isPrivate() {
		a.Homes = p.model.homes()
	}
	if p.options.Local && p.isPrivate() {
		p.adapter.GuidedRound().ExpectNoise()
	}
	return p.reply(ctx, a)
}

// prepareGradients gives a newcomer the pages for its first gradients, while no peer waits for it.
func (p *peer) prepareGradients() {
	for i := range p.adapter.Params {
		if !p.model.TakesRows(i) {
			p.adapter.Homes(i)[p.adapter.Side()].Zero()
		}
	}
}
