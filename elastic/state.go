package elastic

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/elastic/internal/transfer"
	"go.uber.org/zap"
)

// This file serializes the training state (type replica), for other peers and for checkpoints (checkpoint.go).

// A Resumer is a State that loads a checkpoint differently from the state of a peer: the options with which
// the program was started now take precedence over those of the program that wrote the file.
type Resumer interface {
	State

	// Resumable returns an error if the program cannot resume from a checkpoint with this digest; see SetDigest.
	Resumable(digest []byte) error

	// Resume is Load for a checkpoint. changed describes, for the log, which options differ from the saved ones.
	Resume(r io.Reader, digest []byte) (changed string, err error)
}

// Annexed is for adapters: it is a State with an annex, a part that may differ between peers, such as the
// variables of a script. The annex is not compared. Checkpoints and newcomers get the annex of one peer, which is
// loaded after the State.
type Annexed interface {
	State

	// SaveAnnex returns the annex that belongs to what Save writes now.
	SaveAnnex() ([]byte, error)

	// LoadAnnex loads it. The annex is empty if a checkpoint has none.
	LoadAnnex(annex []byte) error
}

// A replica is the state that all peers hold alike: the progress of the sampler, and the program's State.
type replica struct {
	sampler *sampler.Sampler
	logger  *zap.Logger

	state State       // nil: the program has none
	model fingerprint // see Group.SetDigest
	data  fingerprint // see SetDataDigest
	sum   uint64      // hash of the state, kept only with Config.ReportSteps

	encoding   fingerprint // see SetEncodingDigest
	hasOwnData bool        // the program must name a set, though it may not have done so yet

	hasInherited bool // the checkpoint that was loaded is of another kind of program; see Heir

	applying bool             // a step is being applied, or that has failed: the state is not consistent
	intact   bool             // the program has failed, and vouches for the state
	choice   *compress.Choice // the choice of codec; may be nil
}

// A fingerprint is a digest that must be alike on all peers, and the program's function that compares
// digests.
type fingerprint struct {
	digest []byte
	check  func(ids []string, all [][]byte) error // may be nil
}

// compare checks the digests of all peers; of picks the digest from a status.
func (l fingerprint) compare(all []status, of func(status) []byte) error {
	if l.check == nil {
		return nil
	}
	ids, digests := make([]string, len(all)), make([][]byte, len(all))
	for i, s := range all {
		ids[i], digests[i] = s.ID, of(s)
	}
	return l.check(ids, digests)
}

// fits returns the check for the digest of a checkpoint, or nil if the digests must simply be equal.
func (l fingerprint) fits() func(digest []byte) error {
	if l.check == nil {
		return nil
	}
	return func(digest []byte) error {
		return l.check([]string{"the checkpoint", "this peer"}, [][]byte{digest, l.digest})
	}
}

// keepsData reports whether this peer's data may differ from those of other peers, and must stay here.
func (r *replica) keepsData() bool { return r.hasOwnData || r.sampler.HasSets() }

// commonData returns the fingerprint of what the data of all peers must have in common.
func (r *replica) commonData() fingerprint {
	if r.keepsData() {
		return r.encoding
	}
	return r.data
}

// compare checks the digests of all peers: first of the data, since the model may depend on them.
func (r *replica) compare(all []status) error {
	if err := r.commonData().compare(all, func(s status) []byte { return s.Data }); err != nil {
		if steps := slices.MaxFunc(all, func(a, b status) int { return cmp.Compare(a.Steps, b.Steps) }).Steps; steps > 0 && !r.sampler.HasSets() {
			err = fmt.Errorf("%w: the data set has changed since the run began (it is now at step %d), or this peer has a different copy", err, steps)
		}
		return withRounding(err, all)
	}
	return r.model.compare(all, func(s status) []byte { return s.Digest })
}

// A progress is the header of a saved state, which has this format:
//
//	+----------------+----------------------------+-------------+
//	| length, uint32 | progress, JSON and spaces  | the State   |
//	+----------------+----------------------------+-------------+
//
// The spaces align the State to alignBytes, so that its unchanged parts fall into the same pieces after every
// step, and need not be transferred again (see package transfer). In a checkpoint an annex may come before the State.
type progress struct {
	Steps  uint64
	Ledger *sampler.State
	Annex  int64 `json:",omitempty"` // its length in bytes; see Annexed
}

const (
	alignBytes  = 4 << 10
	maxProgress = 64 << 20 // a Ledger is a few numbers and the positions that were left over
)

func (r *replica) save(w io.Writer) error { return r.saveWith(w, nil) }

// saveCheckpoint is save with the annex, if the state has one.
func (r *replica) saveCheckpoint(w io.Writer) error {
	state, annexed := r.state.(Annexed)
	if !annexed {
		return r.save(w)
	}
	annex, err := state.SaveAnnex()
	if err != nil {
		return err
	}
	return r.saveWith(w, annex)
}

func (r *replica) saveWith(w io.Writer, annex []byte) error {
	b, err := json.Marshal(progress{r.sampler.Steps, r.sampler.State, int64(len(annex))})
	if err != nil {
		return err
	}
	for (4+len(b))%alignBytes != 0 {
		b = append(b, ' ')
	}
	if _, err := w.Write(slices.Concat(binary.LittleEndian.AppendUint32(nil, uint32(len(b))), b, annex)); err != nil {
		return err
	}
	if r.state != nil {
		if err := r.state.Save(w); err != nil {
			return fmt.Errorf("elastic: save state: %w", err)
		}
	}
	return nil
}

// AnchorParams is for adapters. State.Save calls it where the parameters begin, so that a newcomer does not fetch those
// that it has, whatever was written before them. It writes nothing.
func AnchorParams(w io.Writer) { transfer.Anchor(w) }

// load loads a state that another peer has saved.
func (r *replica) load(from io.Reader) error {
	p, err := readProgress(from)
	if err != nil {
		return err
	}
	l := r.sampler
	if (p.Ledger == nil) != (l.State == nil) || p.Ledger != nil && p.Ledger.Samples != l.State.Samples {
		return fmt.Errorf("elastic: the state received from another peer was trained with different Samples")
	}
	if r.state != nil {
		if err := r.state.Load(from); err != nil {
			return fmt.Errorf("elastic: load state: %w", err)
		}
	}
	missed := p.Steps == l.Steps+1 // the other peers completed the step in which the ring broke
	l.Steps, l.State = p.Steps, p.Ledger
	// The collectives of the codec have ended: Load waits for them.
	if r.choice != nil && missed {
		r.choice.Missed()
	} else if r.choice != nil {
		r.choice.Forget()
	}
	return nil
}

// resume loads a checkpoint. It keeps this run's Samples, whose shard size and end may have changed.
func (r *replica) resume(digest []byte, from io.Reader) error {
	p, annex, err := readCheckpointHead(from)
	if err != nil {
		return err
	}
	l := r.sampler
	if (p.Ledger == nil) != (l.State == nil) {
		return checkpoint.Unusable("only one of the two runs takes its samples from Shards")
	}
	if l.IsPrivate() && p.Ledger.Samples.Private == (Privacy{}) {
		return checkpoint.Unusable("it was trained without differential privacy, so no epsilon would hold for the model")
	}
	changed := ""
	switch s := r.state.(type) {
	case nil:
	case Resumer:
		changed, err = s.Resume(from, digest)
	default:
		err = s.Load(from)
	}
	if s, annexed := r.state.(Annexed); annexed && err == nil {
		err = r.resumeAnnex(s, p, annex)
	}
	if err != nil {
		return fmt.Errorf("%w: load state: %w", ErrCheckpoint, err)
	}
	if changed != "" {
		r.logger.Info("the options differ from those with which the checkpoint's training began", zap.String("changed", changed))
	}
	if l.Steps = p.Steps; l.State != nil {
		p.Ledger.Samples = l.State.Samples
		l.State = p.Ledger
	}
	return nil
}

// fits returns the check for the model of a checkpoint. A Resumer has its own.
func (r *replica) fits() func(digest []byte) error {
	if s, ok := r.state.(Resumer); ok {
		return s.Resumable
	}
	return r.model.fits()
}

// readCheckpointHead reads what comes before the State in a checkpoint.
func readCheckpointHead(r io.Reader) (p progress, annex []byte, err error) {
	if p, err = readProgress(r); err != nil {
		return progress{}, nil, err
	}
	annex, err = io.ReadAll(io.LimitReader(r, p.Annex))
	return p, annex, err
}

// readProgress reads up to where the State begins.
func readProgress(r io.Reader) (progress, error) {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return progress{}, fmt.Errorf("elastic: read the progress header of a saved state: %w", err)
	}
	n := int64(binary.LittleEndian.Uint32(head[:]))
	if n > maxProgress {
		return progress{}, fmt.Errorf("elastic: the progress header of a saved state has %d bytes, but the limit is %d", n, maxProgress)
	}
	var p progress
	b, err := io.ReadAll(io.LimitReader(r, n)) // allocates only for bytes that exist, whatever n claims
	if err == nil && int64(len(b)) < n {
		err = io.ErrUnexpectedEOF
	}
	if err == nil {
		err = json.Unmarshal(b, &p)
	}
	if err != nil {
		return progress{}, fmt.Errorf("elastic: read the progress header of a saved state: %w", err)
	}
	if p.Ledger != nil {
		if err := p.Ledger.Validate(); err != nil {
			return progress{}, err
		}
	}
	return p, nil
}
