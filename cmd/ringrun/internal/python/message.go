package python

import (
	"encoding/binary"
	"encoding/json"
	"strconv"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
)

// Script and peer take turns on a socket, with one line of JSON each. Bytes may follow a line. Both are from the same
// build, so the protocol has no versions. The script makes a request and waits for the answer:
//
//	script                        peer
//	join: the tensors      ──▶    meets the initial peers, or fetches the weights of the run
//	peek                   ──▶    asks a peer where the run is; for a newcomer
//	enter: the samples     ──▶    resumes from a checkpoint, or is admitted
//	next                   ──▶    waits for the other peers; answers with their shares
//	   forward, backward
//	ready: gradients       ──▶    starts their all-reduce; no answer
//	step: a ballot, sums   ──▶    answers when the means and the total of the sums are there
//	   clip, update
//	abandon                ──▶    forgets the step, which the script will repeat; any other request commits it
//	sum                    ──▶    evaluates over the ring
//	leave, fail
//
// Within a step the script may also send gather, add and total, which are collectives, and at any time draw, remap, judge and
// look, which is peek for a peer in the group.
//
// A script that takes local steps sends next once in a round, and then:
//
//	poll                   ──▶    answers whether the round is to be cut short
//	noise                  ──▶    makes the clipped gradients of a local step private
//	round: its positions   ──▶    averages the weights, and answers with the fate of the round
//	rebase, moments        ──▶    adopts the script's weights; makes one peer's optimizer state that of the checkpoints
//	drop                   ──▶    returns to the weights of the last round; next commits this one instead
//
// Before it answers, the peer may give orders, each of which the script confirms with done: stage, uncover, get, set, get-annex,
// set-annex, lend, borrow and compute.

// A request is a line from the script.
type request struct {
	Op    string
	Bytes int // that follow the line

	Model   *layout // join
	Samples spec    // enter, sum, total; join: only the Set
	Name    string  // sum
	Ends    bool    // next: the script is at the end of an epoch
	Keeps   bool    // abandon: the next attempt may add to the gradients of this one
	Public  bool    // gather: the bytes do not depend on samples, so a confidential peer may send them

	Lockstep     bool   // join: the script can take local steps; see lockstep.go
	Planned      int    // with any request up to enter: the local steps of the whole run, if they are known
	Prepares     bool   // enter: see prepareGradients
	Digest       string // enter: of the samples of a named set
	StreamLength int    // step, round: the samples that the script's stream has in this epoch, once it has ended

	Course *event.Course // with any request up to enter: the limits of the loop, and the script's threads

	Place json.RawMessage // with any request; see notice

	Claim    *claim      // the first ready or step of a pass
	Ballot   ballot      // step
	Ready    []int       // ready, step: parameters whose gradients are complete
	Unused   []int       // step: parameters without a gradient
	Rows     map[int]int // step: the count of each table's rows, by parameter
	Whole    []int       // step: tables to whose buffers the script has added a dense gradient
	Rates    []float64   // step: learning rates
	Expected float64     // step: the sum of the ballots' amounts that the gradients are weighted for
	Loss     number      // step: times the weight of the pass
	Regions  []tensor    // add
	Round    *round      // round
	Kinds    []int       // judge; see elastic.Guide.Judge

	Remapped    []region // with any line
	Disturbance string   // with any request: why the script has ended its team
	Complaint   string   // with any request; see elastic.Guide.Insist
	Unlike      bool     // with any request: the run continues without this peer, whose state must not become a checkpoint

	// Saves has the beginning and the end of each save since the last request or compute, in Unix nanoseconds.
	Saves [][2]int64

	Error  string // fail; done, after compute
	Intact bool   // fail: the state is that of a whole step
	Final  bool   // fail: a replacement would fail in the same way
	Undone bool   // fail: the script has undone the step in progress
	Shape  string // done, after compute

	Declined bool // done, after lend and borrow
}

// A spec is what the script has asked of a sampler.
type spec struct {
	Count, Batch int
	Set          string
	Private      elastic.Privacy
}

// An answer is a line from the peer. answers.py has the same types.
type answer struct {
	Order string `json:"order,omitempty"` // not the answer yet
	Sizes []int  `json:"sizes,omitempty"` // of the byte strings that follow the line
	Range []int  `json:"range,omitempty"` // with compute: the samples

	Rank    int    `json:"rank,omitempty"`
	Size    int    `json:"size,omitempty"`
	Unstage bool   `json:"unstage,omitempty"` // the weights in the shared memory may have changed
	Over    bool   `json:"over,omitempty"`    // this peer has left
	Error   string `json:"error,omitempty"`   // with Over
	Missed  bool   `json:"missed,omitempty"`  // with Over: the run has ended without this peer
	Refused bool   `json:"refused,omitempty"` // the Error is about the line that the script is at

	// Failed is set if a collective has no result, and Mismatch too if the peers have called different ones.
	Failed   bool `json:"failed,omitempty"`
	Mismatch bool `json:"mismatch,omitempty"`

	// Writes is set in the answer to gather if this peer calls the function of a save. In the answer to sum it is set if
	// this peer calls that function again, for a copy.
	Writes bool `json:"writes,omitempty"`

	Run    *options `json:"run,omitempty"`    // to join
	Notice *notice  `json:"notice,omitempty"` // to join and peek
	Homes  [][2]int `json:"homes,omitempty"`  // to enter: the offsets of both buffers of each gradient
	Sets   *setNews `json:"sets,omitempty"`   // to enter, and later when they change

	Shares []int `json:"shares,omitempty"` // to next; none: they stay as they were
	Side   int   `json:"side,omitempty"`   // the buffer for the next gradients; with Means, the one that has them
	Early  bool  `json:"early,omitempty"`  // to next: ready is worth a message
	Mixed  bool  `json:"mixed,omitempty"`  // to next: the processors of the peers round differently

	Length int  `json:"length,omitempty"` // to next: the most local steps of the round
	Cuts   bool `json:"cuts,omitempty"`   // to poll
	Fate   fate `json:"fate,omitempty"`   // to round and drop

	Means   *means   `json:"means,omitempty"`   // to step; nil: the script must not update. To round: only the loss
	Shape   string   `json:"shape,omitempty"`   // to sum and total
	Verdict *verdict `json:"verdict,omitempty"` // to judge
}

// verdict is the result of elastic.Guide.Judge.
type verdict struct {
	Rank       int    `json:"rank"`
	Prevailing int    `json:"prevailing"`
	Outcome    string `json:"outcome"`
}

// options is what the script must know about the run.
type options struct {
	Newcomer bool `json:"newcomer"`
	Resumes  bool `json:"resumes"`
	Local    bool `json:"local"`   // peers take local steps
	Scale    bool `json:"scale"`   // the batch grows with the number of peers
	Lossy    bool `json:"lossy"`   // gradients are compressed, so they must have their true size
	Flushes  bool `json:"flushes"` // the last round must be whole, for a checkpoint or for the residuals of a codec
}

// means describes the averaged gradients.
type means struct {
	Unused []int       `json:"unused,omitempty"` // no peer has a gradient
	Rates  []float64   `json:"rates,omitempty"`  // those of the eldest peer, if they differ from this peer's
	Rows   map[int]int `json:"rows,omitempty"`   // the count of each table's rows, by parameter
	Host   *onHost     `json:"host,omitempty"`
	Peers  int         `json:"peers,omitempty"` // that have taken part
	Loss   number      `json:"loss"`
	Amount number      `json:"amount"`        // the sum over the ballots
	Odd    []ballot    `json:"odd,omitempty"` // the ballots of all peers, unless they are regular

	// Excused counts the samples of the batch that are of absent sets, or beyond the ends of streams.
	Excused int `json:"excused,omitempty"`
	// Ends is set if all streams end with this batch.
	Ends bool `json:"ends,omitempty"`
}

// asInt64s returns the bytes that follow the answer to draw.
func asInt64s(samples []int) []byte {
	b := make([]byte, 0, 8*len(samples))
	for _, sample := range samples {
		b = binary.NativeEndian.AppendUint64(b, uint64(sample))
	}
	return b
}

// A number travels as a string, since JSON has no NaN and no infinity.
type number float64

func (n number) MarshalText() ([]byte, error) {
	return strconv.AppendFloat(nil, float64(n), 'g', -1, 64), nil
}

func (n *number) UnmarshalText(text []byte) error {
	x, err := strconv.ParseFloat(string(text), 64)
	*n = number(x)
	return err
}
