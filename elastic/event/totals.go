package event

// TotalsFileEnv is the environment variable with which ringbench report asks the launcher for a measured run. It names
// the file to which the launcher appends the Totals of all peers, one JSON object a line.
const TotalsFileEnv = "RINGRUN_TOTALS_FILE"

// PlainEnv is the environment variable with which ringbench report asks for the plain program: the only worker of a
// measured run then trains as if its loop were not wrapped, and reports nothing but Totals.
const PlainEnv = "RINGRUN_PLAIN"

// These are the units in which the work of steps is counted.
const (
	Samples = "samples"
	Batches = "batches" // the program cuts them itself, so their size is unknown
)

// Totals are the counters of a peer at the moment at which it commits a step. Times are in seconds.
type Totals struct {
	ID   string `json:"id"`
	Host string `json:"host"`
	// View is the number of the view, and Size its number of peers.
	View uint64 `json:"view"`
	Size int    `json:"size"`

	// Steps counts the steps of the run, and Commits those in which this peer took part.
	Steps   uint64 `json:"steps"`
	Commits uint64 `json:"commits"`
	// Trained is the work of all peers in the steps that Commits counts, in Unit.
	Trained float64 `json:"trained"`
	Unit    string  `json:"unit"`
	// Batch is the largest global batch so far, in Unit. With local steps it is the batch of one local step.
	Batch float64 `json:"batch"`
	// CallBatches is the number of batches in the first call of Ring.Batches, or 0 for any other kind of loop.
	CallBatches int `json:"call_batches,omitempty"`

	// Elapsed is the time since the peer started. The other three are the parts of it spent in these phases.
	Elapsed   float64 `json:"elapsed"`
	Computing float64 `json:"computing"`
	Reducing  float64 `json:"reducing"`
	Applying  float64 `json:"applying"`
	// Overlapping is the part of Computing that came after the first all-reduce of its step had begun. It is negative for a
	// script for torchrun or Horovod, whose peer counts that time as Reducing.
	Overlapping float64 `json:"overlapping,omitempty"`
	// Why names a likely cause if something has recently slowed this peer down.
	Why string `json:"why,omitempty"`

	// Sent is the number of bytes sent in this view, and SentWithin the part that has stayed within the host in an
	// all-reduce of two levels.
	Sent       uint64 `json:"sent"`
	SentWithin uint64 `json:"sent_within,omitempty"`

	// Course is zero for a script for torchrun or Horovod.
	Course Course `json:"course,omitzero"`
	// Epochs is set by Follow.
	Epochs Epochs `json:"epochs,omitzero"`

	// Link is nil if the links of the ring were not measured.
	Link *Link `json:"link,omitempty"`
}

// A Link is elastic.StatusLink, which describes the fields.
type Link struct {
	Latency   float64 `json:"latency"`
	Bandwidth float64 `json:"bandwidth"`
	Packed    bool    `json:"packed,omitempty"`
}
